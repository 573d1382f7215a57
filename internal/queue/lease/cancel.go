package lease

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Sweep is a running call of Cancel. Its scan covers the records that were there when it began. A selected job that finishes
// meanwhile could produce a later one, such as its next round, which the scan would miss. So it is cancelled instead.
type Sweep struct {
	set       *Set
	filter    func(*ledger.Partition, jobtable.Job) bool
	order     rules.Order
	cancelled int64
	// pinned has the selected jobs whose handlers are committing a transaction, and whether no other call has selected them first.
	pinned map[*Lease]bool
}

// BeginSweep precedes the scan for the jobs that a filter selects. It takes the lock, with which it calls the filter. End must
// follow.
func (s *Set) BeginSweep(ctx context.Context, order rules.Order, filter func(*ledger.Partition, jobtable.Job) bool) (*Sweep, error) {
	if err := s.queue.LockWithin(ctx); err != nil {
		return nil, err
	}
	defer s.queue.UnlockAndSave()
	sweep := &Sweep{set: s, order: order, filter: filter, pinned: map[*Lease]bool{}}
	s.sweeps = append(s.sweeps, sweep)
	for _, l := range s.byKey {
		switch {
		case !l.MaySucceed() || !sweep.selects(l):
		case l.isPinned():
			sweep.addPinned(l)
		default: // no scan finds a job that has been replaced
			l.withdraw(order)
		}
	}
	return sweep, nil
}

// End returns the number of jobs that were cancelled when their handlers were about to finish them. It takes the lock.
func (s *Sweep) End() (cancelled int64) {
	s.set.queue.Mu.Lock()
	defer s.set.queue.Mu.Unlock()
	s.set.sweeps = slices.DeleteFunc(s.set.sweeps, func(other *Sweep) bool { return other == s })
	return s.cancelled
}

// Cancel cancels part of a span that the scan has found, and returns how many jobs that were. One whose lease is pinned is left
// for AwaitPinned. It needs the lock.
func (s *Sweep) Cancel(p *ledger.Partition, span, part jobtable.Job) (int64, error) {
	if l := s.set.byKey[p.Key(part.Offset)]; l != nil && l.isPinned() {
		s.addPinned(l)
		return 0, nil
	}
	return s.set.cancel(p, span, part, rules.Event{Kind: rules.Cancelled, Order: s.order})
}

// AwaitPinned follows a scan. It waits for the transactions of the selected jobs, and returns how many jobs have been cancelled
// after those. hasEscaped says that one has finished with its transaction instead. It takes the lock.
func (s *Sweep) AwaitPinned(ctx context.Context) (n int64, hasEscaped bool, _ error) {
	if err := s.set.awaitPins(ctx, slices.Collect(maps.Keys(s.pinned)), (*Lease).isPinned); err != nil {
		return 0, false, err
	}
	for l, isFirst := range s.pinned {
		if l.Cancelled() && isFirst {
			n++
		}
		hasEscaped = hasEscaped || !l.Cancelled()
	}
	clear(s.pinned)
	return n, hasEscaped, nil
}

func (s *Sweep) addPinned(l *Lease) {
	s.pinned[l] = s.pinned[l] || l.pendingCancel == nil
	l.pendingCancel = new(s.order.Merge(*cmp.Or(l.pendingCancel, &s.order)))
}

// selects applies the filter to a job in work, even if that has been replaced.
func (s *Sweep) selects(l *Lease) bool {
	job := l.job
	job.Clear(jobtable.Cancelled)
	return s.filter(l.partition, job)
}

// cancelIfSwept precedes the transaction that finishes a job, and reports whether a running call of Cancel has prevented it.
func (l *Lease) cancelIfSwept() bool {
	for _, s := range l.set.sweeps {
		if s.selects(l) {
			l.withdraw(s.order)
			if l.Cancelled() {
				s.cancelled++
			}
			return true
		}
	}
	return false
}

// withdraw cancels the job of a lease without pins. One that has been replaced only loses its right to finish.
func (l *Lease) withdraw(order rules.Order) {
	switch {
	case l.ended || l.partition.IsDeleted:
	case l.job.MayStillSucceed():
		l.apply(rules.Event{Kind: rules.Replaced, Order: order})
	case !l.job.Is(jobtable.Cancelled):
		_, _ = l.set.cancel(l.partition, l.job, l.job, rules.Event{Kind: rules.Cancelled, Order: order}) // a job in work needs no read
	}
}

// Cancel implements unwind.Leases.
func (s *Set) Cancel(p *ledger.Partition, job jobtable.Job, e rules.Event) (err error) {
	if job.MayStillSucceed() {
		_, err = p.Apply(job, job, rules.Event{Kind: rules.Replaced, Order: e.Order})
	} else {
		_, err = s.cancel(p, job, job, e)
	}
	return err
}

func (s *Set) cancel(p *ledger.Partition, span, part jobtable.Job, e rules.Event) (int64, error) {
	if sabotage.On(sabotage.CancelIgnored) {
		if part.State == jobtable.Scheduled {
			return part.Len(), nil
		}
	}
	if _, err := p.Apply(span, part, e); err != nil {
		return 0, err
	}
	if l := s.byKey[p.Key(part.Offset)]; l != nil {
		l.cancel()
	}
	return part.Len(), nil
}
