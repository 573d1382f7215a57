package broker

import (
	"context"
	"fmt"
	"path"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/kafka"
)

// verifyQuarantine logs every file in the quarantine, and reports those that may hold records. A torn batch alone is
// what any crash leaves, and programs take each report for damage.
func (b *Broker) verifyQuarantine(ctx context.Context, report func(*kafka.CorruptError)) error {
	return log.ListQuarantine(ctx, b.o.FS, path.Join(b.o.Dir, dirQuarantine), func(q log.Quarantined) {
		b.o.Logger.Info("file in quarantine", "file", q.File, "whole_batches", q.Batches, "records", q.Records)
		reason := fmt.Errorf("%w: %d whole batches with %d records", kafka.ErrQuarantined, q.Batches, q.Records)
		if q.Err != nil {
			reason = fmt.Errorf("%w, and then: %w", reason, q.Err)
		} else if q.Batches == 0 {
			return
		}
		report(&kafka.CorruptError{
			TopicPartition: q.TopicPartition, From: q.Offset, To: q.Offset, File: q.File, Reason: reason,
		})
	})
}
