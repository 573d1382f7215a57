// Package lease tracks the jobs that are in work, from their start to their acknowledgement. A job is in work exactly while it has a
// lease, and the lease has the job's status, so an acknowledgement needs no read.
//
//   - lease.go and ack.go have the life of a lease, and holder.go how it runs out. The lease of a handler in this process does not run
//     out; see overrun.go.
//   - notes.go has what a handler does with its job's notes, and pin.go how it commits records together with them. steps.go
//     shows its running steps.
//   - A numbered lease ends only by its holder or by its time, not with this process; see numbered.go.
//   - cancel.go cancels jobs, which may be in work.
//
// The package owns the leases and the vouchers in the tables. Package queue chooses the jobs, and package member has the
// callers that ask for them. The methods of Lease and Pin take the queue's lock if they need it, and those of Set, Holder and
// RunLimit need it, unless they say otherwise.
package lease

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/poison"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Core is what the package needs of package queue, beyond the ledger.
type Core interface {
	// NoteLeaseEnd tells the queue that a lease has ended. mayUnblock says that a waiting request may get a job because of it.
	NoteLeaseEnd(mayUnblock bool)
	// NoteRun tells the queue how long an attempt has taken.
	NoteRun(took time.Duration)
	// NoteUnpinned tells the queue that a job's handler has no transaction under way any more.
	NoteUnpinned(job ledger.Key)
	// AnnounceEnd tells the callers of Wait that a job has ended, although it is still in work.
	AnnounceEnd(p *ledger.Partition, ended jobtable.Ended)
}

// Parts are the other parts of the queue that leases use.
type Parts struct {
	Core   Core
	Notes  *notes.Book
	IDs    *ids.Registry
	Kinds  *kinds.Registry
	Poison *poison.Candidates
	Totals *stats.Totals
}

// Set is the leases of one queue.
type Set struct {
	queue  *ledger.Queue
	core   Core
	notes  *notes.Book
	ids    *ids.Registry
	kinds  *kinds.Registry
	poison *poison.Candidates
	totals *stats.Totals

	byKey   map[ledger.Key]*Lease
	accepts []Ack // see AddAccept
	sweeps  []*Sweep

	withdrawn     map[string][]*Lease // by id; their jobs have been cancelled or replaced
	hasResumedAll bool                // see HasReplaced

	pinChanged chan struct{} // closed at the next change of a pin; nil: no call waits for that

	// The leases that outlive a process; see numbered.go.
	orphans     map[orphanKey]*Lease // among byKey
	absent      Holder               // has the leases of the last process until they are renewed
	storedLease time.Duration        // the longest lease that the last process may have left behind
}

// Init makes s an empty set for the queue. Call it before any other method.
func (s *Set) Init(q *ledger.Queue, parts Parts) {
	*s = Set{
		queue: q, core: parts.Core, notes: parts.Notes, ids: parts.IDs, kinds: parts.Kinds, poison: parts.Poison, totals: parts.Totals,
		byKey:       map[ledger.Key]*Lease{},
		withdrawn:   map[string][]*Lease{},
		orphans:     map[orphanKey]*Lease{},
		absent:      Holder{MayFallSilent: true, HasLeft: true},
		storedLease: max(q.Settings.Lease, q.Settings.LongerLease),
	}
}

// Len returns the number of leases.
func (s *Set) Len() int { return len(s.byKey) }

// At returns the lease of a job, or nil.
func (s *Set) At(job ledger.Key) *Lease { return s.byKey[job] }

// All yields the leases, in no order.
func (s *Set) All() iter.Seq[*Lease] { return maps.Values(s.byKey) }

// handedOut returns the chosen leases that have been handed out, by offset.
func (s *Set) handedOut(chosen func(*Lease) bool) (leases []*Lease) {
	for _, l := range s.byKey {
		if l.handedOut && chosen(l) {
			leases = append(leases, l)
		}
	}
	slices.SortFunc(leases, func(a, b *Lease) int { return cmp.Compare(a.Offset, b.Offset) })
	return leases
}

// HasOneThatEnds reports whether any lease can be expected to end, that is, whether its handler has not overrun its time.
func (s *Set) HasOneThatEnds() bool {
	for _, l := range s.byKey {
		if !l.overrun {
			return true
		}
	}
	return false
}

// AfterChange updates the lease's copy of its job, and announces the job's end if the change has cancelled it. Call it after each change
// that leaves a job in work.
func (s *Set) AfterChange(p *ledger.Partition, job *jobtable.Job) {
	if l := s.byKey[p.Key(job.Offset)]; l != nil {
		l.job = *job
		l.trackWithdrawal()
		l.announceEnd()
	}
}

// VoidSuspension cancels in advance the suspension that a job's running handler may return with. It implements notes.Leases.
func (s *Set) VoidSuspension(job ledger.Key) {
	if l := s.byKey[job]; l != nil {
		l.isWoken = true
	}
}

// IsPinned reports whether the handler of a job is committing a transaction. It implements notes.Leases.
func (s *Set) IsPinned(job ledger.Key) bool {
	l := s.byKey[job]
	return l != nil && l.isPinned()
}

// NoteLostChildren voids the next suspension of each job in work that has open children. Call it when a partition has lost its links: a
// handler may already have asked for its children, and be about to suspend its job for a child that will never report.
func (s *Set) NoteLostChildren() {
	for _, l := range s.byKey {
		if l.partition.IsDeleted {
			continue
		}
		if totals, err := notes.TotalsOf(l.partition, &l.job); totals.OpenChildren > 0 || err != nil {
			l.isWoken = true
		}
	}
}

// Interrupt ends the contexts of all handlers.
func (s *Set) Interrupt(cause error) {
	for _, l := range s.byKey {
		if interrupt := l.interrupt.Load(); interrupt != nil {
			(*interrupt)(cause)
		}
	}
}

// Revoke ends the leases of a partition without an effect on their jobs.
func (s *Set) Revoke(p *ledger.Partition) {
	for key, l := range s.byKey {
		if key.Partition == p {
			l.revoked = true
			l.End(Ack{Type: Return})
		}
	}
}

// StopTimers cancels the timers of all leases. Call it when the queue has stopped. The jobs of numbered leases stay in work.
func (s *Set) StopTimers() {
	for _, l := range s.byKey {
		if l.timer != nil {
			s.queue.Clock.Cancel(l.timer)
		}
	}
}
