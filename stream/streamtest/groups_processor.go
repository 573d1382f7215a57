package streamtest

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
)

// awaitProcessor gives a processor of package state the time to start, if it has run before. Its group may have caught up already, while
// its timers are still due.
func (w groupWatch) awaitProcessor() {
	if len(internals.ProcessorsOf(w.c).Named(w.group)) > 0 {
		return
	}
	ctx, cancel := limitedContext()
	defer cancel()
	if _, err := w.c.Admin().Topics(ctx, kafka.StateTopicPrefix+w.group); err == nil {
		awaitBlocked()
	}
}

// checkWithProcessors is check for a group that may belong to processors on the same client.
func (w groupWatch) checkWithProcessors(ctx context.Context) error {
	before, err := w.settleProcessors(ctx)
	if err != nil {
		return err
	}
	if err := w.check(ctx); err != nil {
		return err
	}
	after, err := w.settleProcessors(ctx)
	if err == nil && after != before {
		return errors.New("a window or a timer has fired, and may have produced to an input")
	}
	return err
}

// settleProcessors returns nil once nothing is due, and the views of all instances see the same. It returns how much has fired.
func (w groupWatch) settleProcessors(ctx context.Context) (fired int64, _ error) {
	instances := internals.ProcessorsOf(w.c).Named(w.group)
	newest := map[int]int64{} // by shard
	for _, p := range instances {
		s, err := p.Settle(ctx)
		if err != nil {
			return 0, err
		}
		for shard, checkpoint := range s.Checkpoints {
			newest[shard] = max(newest[shard], checkpoint)
		}
	}
	for _, p := range instances {
		s, err := p.Settle(ctx)
		if err != nil {
			return 0, err
		}
		for shard, checkpoint := range s.Checkpoints {
			if checkpoint < newest[shard] {
				return 0, errors.New("a standby has not read the last commit")
			}
		}
		fired += s.Fired
	}
	return fired, nil
}
