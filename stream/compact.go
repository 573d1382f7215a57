package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/base/usercode"
)

// CompactInfo is the result of Engine.Compact.
type CompactInfo struct {
	// Freed is the number of bytes by which the topic's segments have shrunk.
	Freed int64
	// TooYoung is the number of offsets that min.compaction.lag.ms has kept from being compacted. The values that those
	// records replace or delete are still there too.
	TooYoung int64
}

// Compact immediately removes the records that a topic's settings would remove eventually, and returns when they are gone. It
// covers all records that were acknowledged before the call:
//
//   - With CleanupCompact, it removes each value that a later record has replaced or deleted, regardless of
//     min.cleanable.dirty.ratio. It also removes each tombstone that has outlived DeleteRetention, without waiting for groups.
//   - With DeleteFinished, it removes each record that all queues and groups have finished.
//
// If Compact returns nil, neither the topic's segments nor the journal have those records, even after a crash. Backups and the
// quarantine are not touched. Kafka has no such call.
//
// Compact starts a new segment in each partition, and may rewrite the whole topic at Options.CleanRate. Producers and consumers
// keep working meanwhile. Compact waits for the transactions that are open in the topic, so do not call it inside one.
//
// Errors: ErrUnknownTopic; ErrInvalidConfig for a topic with neither setting; ErrCorrupt if a damaged segment keeps its records;
// ErrDiskFull; ErrReadOnly; the errors of a failed partition. After an error or the end of ctx, a part of the work may be done,
// and another call does the rest.
func (e *Engine) Compact(ctx context.Context, topic string) (CompactInfo, error) {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return CompactInfo{}, err
	}
	t, err := e.b.Catalog.Topic(topic)
	if err != nil {
		return CompactInfo{}, err
	}
	info, err := t.CompactNow(ctx)
	return CompactInfo(info), e.confirm(ctx, err)
}
