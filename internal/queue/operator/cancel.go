package operator

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Cancel finishes the selected jobs, and interrupts those that are in work. It waits for a job whose handler is committing a transaction.
// If the transaction finishes that job, the job does not count as cancelled, and the call covers the records of the transaction instead.
func (o *Operator) Cancel(ctx context.Context, f query.Filter) (int64, error) {
	return o.CancelBy(ctx, f, rules.Order{})
}

// CancelBy is Cancel with an order. For a tree, it also counts the descendants, as far as the queue can read them.
func (o *Operator) CancelBy(ctx context.Context, f query.Filter, order rules.Order) (int64, error) {
	if !order.IsTree {
		return o.sweep(ctx, f, order)
	}
	q := o.queue
	if err := q.LockWithin(ctx); err != nil {
		return 0, err
	}
	tally := o.unwinder.BeginTally()
	q.Unlock()

	order.Call = tally.Call
	o.spread(ctx, tally) // this reads the children that have just been produced
	n, err := o.sweep(ctx, f, order)
	if n > 0 {
		o.spread(ctx, tally)
		err = cmp.Or(err, q.Flush(ctx))
	}
	q.Mu.Lock()
	defer q.Mu.Unlock()
	o.unwinder.EndTally(tally)
	return n + tally.Cancelled, err
}

// spread runs maintenance until the order to cancel a tree reaches no further job. It ignores errors: the order is durable, so whatever
// fails here is done later.
func (o *Operator) spread(ctx context.Context, tally *unwind.Tally) {
	changes := func() int64 {
		o.queue.Mu.Lock()
		defer o.queue.Mu.Unlock()
		return tally.Changes
	}
	partitions, _ := o.reader.PartitionsOf(ctx, &query.Filter{})
	for before := int64(-1); before != changes(); {
		before = changes()
		for _, p := range partitions {
			_ = o.reader.BeginCatchUp(ctx, p, query.TasksOfGet).Finish(ctx)
		}
	}
}

func (o *Operator) sweep(ctx context.Context, f query.Filter, order rules.Order) (int64, error) {
	if o.queue.IsReadOnly {
		return 0, kafka.ErrReadOnly
	}
	selects := selector(f)
	s, err := o.leases.BeginSweep(ctx, order, func(p *ledger.Partition, job jobtable.Job) bool {
		if !selects(p, job) {
			return false
		}
		isSpared, err := sparesUndo(&f, p, &job)
		return !isSpared && err == nil // the scan reports the error
	})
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

// sweepOnce cancels the selected jobs that exist now. hasEscaped says that a second pass is needed, because a job finished with a
// transaction instead, or may have left a message that starts another job.
func (o *Operator) sweepOnce(ctx context.Context, f query.Filter, s *lease.Sweep) (n int64, hasEscaped bool, err error) {
	// First enqueue the jobs that messages are about to start. None of them may appear after Cancel has returned without an error.
	var startErr error
	if f.Wants(jobtable.Fresh) {
		startErr = o.starter.AwaitAll(ctx, f.ID)
	}
	if copying, ok := o.queue.Host.(ledger.CopyingHost); ok {
		err = copying.CatchUp(ctx)
	}
	if err == nil {
		n, err = o.change(ctx, query.Query{Filter: f}, func(p *ledger.Partition, span, part jobtable.Job) (int64, error) {
			if isSpared, err := sparesUndo(&f, p, &part); isSpared || err != nil {
				return 0, err
			}
			return s.Cancel(p, span, part)
		})
	}

	more, hasEscaped, waitErr := s.AwaitPinned(ctx)
	if waitErr != nil {
		return n, false, kafka.OutcomeUnknown(waitErr)
	}
	switch {
	case hasEscaped:
	case f.ID == "":
		hasEscaped = len(o.starter.ListDue(ctx)) > 0
	case n+more == 0:
		hasEscaped, _ = o.HasMail(ctx, f.ID)
	}
	return n + more, hasEscaped, cmp.Or(err, startErr)
}

// sparesUndo reports whether a cancel leaves a selected job alone, since that is an undo and the filter does not name it.
func sparesUndo(f *query.Filter, p *ledger.Partition, job *jobtable.Job) (bool, error) {
	if f.CancelsUndos() {
		return false, nil
	}
	return notes.IsUndo(p, job)
}
