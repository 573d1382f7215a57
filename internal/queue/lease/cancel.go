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

// Sweep is a running call of Cancel. Its scan covers the records that existed when the call began. A selected job that finishes meanwhile
// could produce another job, such as its next round, which the scan would miss. So the sweep cancels a selected job that tries to finish
// with a transaction.
type Sweep struct {
	set       *Set
	filter    func(*ledger.Partition, jobtable.Job) bool
	order     rules.Order
	cancelled int64
	// pinned holds the leases of the selected jobs whose handlers are committing a transaction. The value is true if this call was the
	// first to select the job.
	pinned map[*Lease]bool
}

// BeginSweep registers a call of Cancel for the jobs that a filter selects. Call it before the scan for those jobs, and call End
// afterwards. It takes the lock, and the filter is always called with the lock held.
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

// End unregisters the sweep, and returns the number of jobs that it cancelled when their handlers were about to finish them. It takes the
// lock.
func (s *Sweep) End() (cancelled int64) {
	s.set.queue.Mu.Lock()
	defer s.set.queue.Mu.Unlock()
	s.set.sweeps = slices.DeleteFunc(s.set.sweeps, func(other *Sweep) bool { return other == s })
	return s.cancelled
}

// Cancel cancels part of a span that the scan has found, and returns the number of cancelled jobs. A job whose lease is pinned is left
// for AwaitPinned. It needs the lock.
func (s *Sweep) Cancel(p *ledger.Partition, span, part jobtable.Job) (int64, error) {
	if l := s.set.byKey[p.Key(part.Offset)]; l != nil && l.isPinned() {
		s.addPinned(l)
		return 0, nil
	}
	return s.set.cancel(p, span, part, rules.Event{Kind: rules.Cancelled, Order: s.order})
}

// AwaitPinned waits for the transactions of the pinned jobs that the scan has selected, and returns how many of those jobs were cancelled
// afterwards. hasEscaped says that the transaction of some job finished it instead. Call it after each scan. It takes the lock.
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

// cancelIfSwept cancels the job if a running call of Cancel selects it, and reports whether such a call does. It is called before the
// transaction that would finish the job.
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

// withdraw cancels the job of a lease without pins. A job that has been replaced only loses its right to finish.
func (l *Lease) withdraw(order rules.Order) {
	switch {
	case l.ended || l.partition.IsDeleted:
	case l.job.MayStillSucceed():
		l.apply(rules.Event{Kind: rules.Replaced, Order: order})
	case !l.job.Is(jobtable.Cancelled):
		_, _ = l.set.cancel(l.partition, l.job, l.job, rules.Event{Kind: rules.Cancelled, Order: order}) // a job in work needs no read
	}
}

// Cancel cancels a single job that is not pinned, and interrupts its handler. It implements unwind.Leases.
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
