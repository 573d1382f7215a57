package queue

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// sweep is a running call of Cancel. Its scan covers the records that were there when it began. A selected job that finishes
// meanwhile could produce a later one, such as its next round, which the scan would miss. So it is cancelled instead.
type sweep struct {
	query     Query
	cancelled int64
	// pinned has the selected jobs whose handlers are committing a transaction, and whether no other call has selected them first.
	pinned map[*Lease]bool
}

// Cancel finishes the selected jobs, and interrupts those that are in work. It waits for a job whose handler is committing
// a transaction. If that finishes the job, it does not count, and the call covers the records of the transaction instead.
func (q *Queue) Cancel(ctx context.Context, f Filter) (int64, error) {
	if q.readOnly {
		return 0, kafka.ErrReadOnly
	}
	s := &sweep{query: Query{Filter: f, NoRecords: true}, pinned: map[*Lease]bool{}}
	if err := q.beginSweep(ctx, s); err != nil {
		return 0, err
	}

	n, hasEscaped, err := q.sweepOnce(ctx, s)
	if hasEscaped && err == nil {
		var more int64
		more, _, err = q.sweepOnce(ctx, s)
		n += more
	}

	q.endSweep(s)
	n += s.cancelled
	if n == 0 && err != nil {
		return 0, err
	}
	return n, cmp.Or(q.Flush(ctx), err)
}

func (q *Queue) beginSweep(ctx context.Context, s *sweep) error {
	if err := q.lockWithin(ctx); err != nil {
		return err
	}
	defer q.unlockAndSave()
	q.sweeps = append(q.sweeps, s)
	for _, l := range q.leases {
		switch {
		case !l.maySucceed() || !s.selects(l):
		case l.isPinned():
			s.addPinned(l)
		default: // no scan finds a job that has been replaced
			l.withdraw()
		}
	}
	return nil
}

func (q *Queue) endSweep(s *sweep) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.sweeps = slices.DeleteFunc(q.sweeps, func(other *sweep) bool { return other == s })
}

// sweepOnce cancels the jobs that are there now. hasEscaped says that one has finished with a transaction instead.
func (q *Queue) sweepOnce(ctx context.Context, s *sweep) (n int64, hasEscaped bool, err error) {
	if copying, ok := q.host.(CopyingHost); ok {
		err = copying.CatchUp(ctx)
	}
	if err == nil {
		n, err = q.change(ctx, s.query.Filter, s.cancel)
	}

	if err := q.awaitPins(ctx, slices.Collect(maps.Keys(s.pinned)), (*Lease).isPinned); err != nil {
		return n, false, kafka.OutcomeUnknown(err)
	}
	for l, isFirst := range s.pinned {
		if l.Cancelled() && isFirst {
			n++
		}
		hasEscaped = hasEscaped || !l.Cancelled()
	}
	clear(s.pinned)
	return n, hasEscaped, err
}

func (s *sweep) cancel(p *partition, span, part jobtable.Job) (int64, error) {
	if l := p.queue.leases[leaseKey{p, part.Offset}]; l != nil && l.isPinned() {
		s.addPinned(l)
		return 0, nil
	}
	return p.cancel(span, part)
}

func (s *sweep) addPinned(l *Lease) {
	s.pinned[l] = s.pinned[l] || !l.isCancelPending
	l.isCancelPending = true
}

// selects applies the filter to a job in work, even if that has been replaced.
func (s *sweep) selects(l *Lease) bool {
	job := l.job
	job.Clear(jobtable.Cancelled)
	return l.partition.selects(&s.query, job)
}

// cancelIfSwept precedes the transaction that finishes a job, and reports whether a running call of Cancel has prevented it.
func (l *Lease) cancelIfSwept() bool {
	for _, s := range l.Queue().sweeps {
		if s.selects(l) {
			l.withdraw()
			if l.Cancelled() {
				s.cancelled++
			}
			return true
		}
	}
	return false
}

// withdraw cancels the job of a lease without pins. One that has been replaced only loses its right to finish.
func (l *Lease) withdraw() {
	switch {
	case l.ended || l.partition.deleted:
	case l.job.MayStillSucceed():
		l.apply(event{kind: replaced})
	case !l.job.Is(jobtable.Cancelled):
		_, _ = l.partition.cancel(l.job, l.job) // a job in work needs no read
	}
}

func (p *partition) cancel(span, part jobtable.Job) (int64, error) {
	if sabotage.On(sabotage.CancelIgnored) {
		if part.State == jobtable.Scheduled {
			return part.Len(), nil
		}
	}
	if _, err := p.apply(span, part, event{kind: cancelled}); err != nil {
		return 0, err
	}
	if l := p.queue.leases[leaseKey{p, part.Offset}]; l != nil {
		l.cancel()
	}
	return part.Len(), nil
}
