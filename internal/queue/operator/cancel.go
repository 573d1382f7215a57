package operator

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
)

// Cancel finishes the selected jobs, and interrupts those that are in work. It waits for a job whose handler is committing
// a transaction. If that finishes the job, it does not count, and the call covers the records of the transaction instead.
func (o *Operator) Cancel(ctx context.Context, f query.Filter) (int64, error) {
	if o.queue.IsReadOnly {
		return 0, kafka.ErrReadOnly
	}
	s, err := o.leases.BeginSweep(ctx, selector(f))
	if err != nil {
		return 0, err
	}

	n, hasEscaped, err := o.sweepOnce(ctx, f, s)
	if hasEscaped && err == nil {
		var more int64
		more, _, err = o.sweepOnce(ctx, f, s)
		n += more
	}

	n += s.End()
	if n == 0 && err != nil {
		return 0, err
	}
	return n, cmp.Or(o.queue.Flush(ctx), err)
}

// sweepOnce cancels the jobs that are there now. hasEscaped says that one has finished with a transaction instead.
func (o *Operator) sweepOnce(ctx context.Context, f query.Filter, s *lease.Sweep) (n int64, hasEscaped bool, err error) {
	if copying, ok := o.queue.Host.(ledger.CopyingHost); ok {
		err = copying.CatchUp(ctx)
	}
	if err == nil {
		n, err = o.change(ctx, f, s.Cancel)
	}

	more, hasEscaped, waitErr := s.AwaitPinned(ctx)
	if waitErr != nil {
		return n, false, kafka.OutcomeUnknown(waitErr)
	}
	return n + more, hasEscaped, err
}
