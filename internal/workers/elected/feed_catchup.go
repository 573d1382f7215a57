package elected

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/stream"
)

// endsLook lets callers share a look at the ends of the logs that has begun after their calls.
type endsLook struct {
	isolation stream.Isolation
	looking   chans.Mutex
	looks     atomic.Int64 // that have begun
	lastLook  int64        // the one that has found ends
	ends      stream.Offsets
}

// CatchUp implements keeper.Feed. It waits for the log ends, and not just the last stable offsets, because a job whose produce
// has returned may lie after an open transaction.
func (f *feed) CatchUp(ctx context.Context) error { return f.catchUp(ctx, &f.logEnds) }

func (f *feed) catchUpToStable(ctx context.Context) error { return f.catchUp(ctx, &f.stableEnds) }

func (f *feed) catchUp(ctx context.Context, l *endsLook) error {
	ends, err := f.lookAtEnds(ctx, l)
	if err != nil {
		return fmt.Errorf("cannot find the ends of the queue's topics: %w", err)
	}
	for tp, end := range ends {
		if err := f.await(ctx, tp, end.Offset); err != nil {
			return err
		}
	}
	return nil
}

func (f *feed) lookAtEnds(ctx context.Context, l *endsLook) (stream.Offsets, error) {
	earlier := l.looks.Load()
	ctx, cancel := context.WithTimeoutCause(ctx, 2*f.term.Timeout, kafka.ErrTimeout) // in an outage, no look can be shared
	defer cancel()
	if err := l.looking.LockWithin(ctx); err != nil {
		return nil, err
	}
	defer l.looking.Unlock()
	if l.lastLook > earlier {
		return l.ends, nil
	}

	look := l.looks.Add(1)
	if err := f.refresh(ctx); err != nil {
		return nil, err
	}
	var tps []stream.TopicPartition
	for _, p := range f.term.mirror.All() {
		tps = append(tps, p.TopicPartition)
	}
	ends, err := f.term.Cluster.Ends(ctx, l.isolation, tps...)
	if err == nil {
		l.lastLook = look
		l.ends = ends
	}
	return ends, err
}

func (f *feed) Reach(ctx context.Context, record ledger.Place) error {
	if f.term.mirror.Partition(record.TopicPartition) == nil {
		return f.CatchUp(ctx)
	}
	return f.await(ctx, record.TopicPartition, record.Offset+1)
}

// await waits until the copy of a partition has reached the offset end. It fails if the copy makes no progress for Options.Timeout.
func (f *feed) await(ctx context.Context, tp stream.TopicPartition, end int64) error {
	p := f.term.mirror.Partition(tp)
	if p == nil {
		return nil
	}
	for moved := p.Behind(end); moved != nil; moved = p.Behind(end) {
		steps, failed := f.slowSteps.Load(), f.failedFetches.Load()
		select {
		case <-moved:
			continue
		case <-time.After(f.term.Timeout):
			const fewFailures = 5 // a fetch that is given up for a smaller one fails once, and an outage each second
			if f.slowSteps.Load() > steps && f.failedFetches.Load()-failed <= fewFailures {
				continue
			}
		case <-ctx.Done():
		}
		at, _ := p.End()
		cause := "it is behind a backlog or an open transaction"
		if failure, ok := f.failures.Load(tp); ok {
			cause = failure.(error).Error()
		}
		return kafka.QueueErrorf(kafka.ErrTimeout, "the queue has read %s only up to offset %d of %d: %s", tp, at, end, cause)
	}
	return nil
}
