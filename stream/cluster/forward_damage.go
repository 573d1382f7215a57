package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

// failLane makes a lane wait after an error of the engine, unless the error is damage that the forwarder may skip.
func (f *forwarder) failLane(ctx context.Context, l *lane, cause error) {
	if err := f.skipDamage(ctx, l.tp, cause); err != nil {
		l.fail(err)
	}
}

// skipLostEnds opens the partitions, and skips what they have lost at their ends. They refuse new records until then, so this must not
// wait for the cluster. The lanes meet any error again, and report it.
func (f *forwarder) skipLostEnds(ctx context.Context) {
	for _, name := range f.options.Topics {
		topics, err := f.engine.Admin().Topics(ctx, name)
		if err != nil {
			continue
		}
		for i := range int32(topics[0].Partitions) {
			for tp := partition(name, i); ; {
				if _, err := f.engine.Admin().EndOffsets(ctx, tp); err == nil || f.skipDamage(ctx, tp, err) != nil {
					break
				}
			}
		}
	}
}

// skipDamage gives up the records that an error names as damaged, and counts those that were not sent. If it may not or cannot do that, it
// returns the error with its remedy.
func (f *forwarder) skipDamage(ctx context.Context, tp stream.TopicPartition, cause error) error {
	const byRepair = "stop the program and run 'runnel repair --apply'"
	damage, isDamage := errors.AsType[*stream.CorruptError](cause)
	switch {
	case !errors.Is(cause, stream.ErrCorrupt):
		return cause
	case !isDamage || damage.From < 0 || damage.To <= damage.From:
		return fmt.Errorf("%w; %s", cause, byRepair)
	case !f.options.SkipCorrupt:
		return fmt.Errorf("%w; to continue without those records, set ForwardOptions.SkipCorrupt (--forward-skip-corrupt), or %s", cause, byRepair)
	}
	span := damagedSpan{tp, damage.From, damage.To}
	if span == f.lastSkipped {
		return fmt.Errorf("%w; skipping has not helped, so %s", cause, byRepair)
	}
	sentTo := f.sentTo(ctx, tp)
	if err := f.engine.SkipCorrupt(ctx, tp, span.from, span.to); err != nil {
		return fmt.Errorf("%w; cannot skip that: %w", cause, err)
	}
	f.lastSkipped = span
	f.status.addSkipped(tp, max(span.to-max(span.from, sentTo), 0), cause)
	return nil
}

// damagedSpan has the offsets [from, to) of a partition.
type damagedSpan struct {
	tp       stream.TopicPartition
	from, to int64
}

// sentTo returns an offset before which no record of a partition is still to be sent.
func (f *forwarder) sentTo(ctx context.Context, tp stream.TopicPartition) int64 {
	if l := f.lanes[tp]; l != nil && l.next >= 0 {
		return l.next
	}
	groups, err := f.engine.Admin().Groups(ctx, f.options.Name)
	if err != nil || len(groups) == 0 {
		return 0
	}
	return groups[0].Offsets[tp].Offset
}
