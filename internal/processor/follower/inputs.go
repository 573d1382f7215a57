package follower

import (
	"context"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// ReadInputs visits the committed records of some partitions between two offsets, in polls of up to maxBytes. Behind an open
// transaction, it returns a timeout.
func (s *Source) ReadInputs(ctx context.Context, starts, ends stream.Offsets, maxBytes int, visit func(*stream.Record) error) error {
	if len(ends) == 0 {
		return nil
	}
	config := poll.Config()
	config.Reset = stream.ResetEarliest
	config.MaxBytes = maxBytes
	consumer, err := s.NewConsumer(ctx, config)
	if err != nil {
		return err
	}
	defer poll.Close(consumer)
	if err := consumer.Assign(slices.Collect(maps.Keys(ends))...); err != nil {
		return err
	}
	for tp, start := range starts {
		if err := consumer.Seek(tp, start.Offset); err != nil {
			return err
		}
	}

	read := internals.CatchUp{Admin: s.Admin, Consumer: consumer, IsTailing: true, Patience: poll.Patience}
	read.Visit = func(records []stream.Record) error {
		for i := range records {
			r := &records[i]
			if r.Offset >= ends[stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}].Offset {
				continue
			}
			if err := visit(r); err != nil {
				return err
			}
		}
		return nil
	}
	return read.To(ctx, ends)
}
