package lease

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// AckType says what becomes of a leased job. The numbers are sent to other processes.
type AckType int8

const (
	// Accept finishes it.
	Accept AckType = iota
	// Release makes it ready after a delay, or dead if that was its last attempt.
	Release
	// Reject makes it dead.
	Reject
	// Return makes it ready and gives its attempt back.
	Return
	// Snooze makes it ready after a delay, and gives its attempt back.
	Snooze
	// Suspend has it wait for a time or a note without its slot, and gives its attempt back.
	Suspend
)

// Ack ends a lease.
type Ack struct {
	Lease  *Lease
	Type   AckType
	Delay  time.Duration // for Release and Snooze
	Reason string        // for Release, Reject and Snooze; see rules.MaxReason. "": ReasonLastRelease if the job dies
	Until  time.Time     // for Suspend, by the wall clock; zero: no end
	// Extends says that a Release leaves the job a further attempt, whatever the queue's limit.
	Extends bool
	// IsOrderly says that a Return has cut no step short.
	IsOrderly bool
	// IsAbortion says that a Reject cancels the job with its descendants.
	IsAbortion bool
	// IsDeathLogged says that the worker has logged the death that a Release or Reject causes.
	IsDeathLogged bool

	isSilent     bool          // the queue has made it, because the holder did not answer
	kindAttempts int32         // with isSilent
	given        time.Duration // since Clock.Began, if it is applied later; else 0
	spared       bool          // a Release does not use up the last attempt
	result       []byte        // of an Accept
	isCommitted  bool          // see rules.Event
	isContinued  bool          // a Suspend begins a further round, which is due at once
}

var ackTypes = [...]AckType{
	client.Accept: Accept, client.Release: Release, client.Reject: Reject, client.Return: Return, client.Snooze: Snooze,
}

// AckOf returns the acknowledgement for a handler's result, without its lease.
func AckOf(result client.Ack) Ack {
	a := Ack{Type: ackTypes[result.Type], Delay: result.Delay, Reason: result.Reason, Until: result.Until}
	a.Extends = result.Extends
	a.IsOrderly = result.IsOrderly
	a.IsAbortion = result.IsAbortion
	a.IsDeathLogged = result.IsDeathLogged
	if result.IsSuspension {
		a.Type = Suspend
	}
	return a
}

// Acknowledge applies all acknowledgements or none, and returns the commit that will store them. The queue's Hurry starts that commit at
// once. The commit is nil if an acknowledgement has to wait for the pins of its lease. Errors: kafka.ErrLeaseLost, ErrClosed. It takes
// the lock.
func (s *Set) Acknowledge(h *Holder, acks ...Ack) (*ledger.Commit, error) {
	q := s.queue
	q.Mu.Lock()
	defer q.Unlock()
	if h.HasLeft {
		return nil, kafka.ErrClosed
	}
	q.Begin()
	for _, a := range acks {
		if err := s.check(a.Lease, q.Now.Time); err != nil {
			return nil, err
		}
	}
	commit := s.ApplyAcks(acks)
	if slices.ContainsFunc(acks, func(a Ack) bool { return !a.Lease.ended }) {
		return nil, nil
	}
	return commit, nil
}

// ApplyAcks ends leases that the caller has checked, and returns the commit that will store the changes. It needs the lock.
func (s *Set) ApplyAcks(acks []Ack) *ledger.Commit {
	for _, a := range acks {
		a.Lease.End(a)
	}
	return s.queue.CommitWithin(ledger.CommitDelay)
}

// LateAccept returns an Accept for AddAccept. It carries the current time, so the delay until it is applied does not count as run time.
// It needs no lock.
func (l *Lease) LateAccept() Ack {
	return Ack{Lease: l, Type: Accept, given: time.Since(l.queue().Clock.Began)}
}

// AddAccept has the next call of ApplyAccepts end a lease. It needs the lock, but no turn.
func (s *Set) AddAccept(a Ack) { s.accepts = append(s.accepts, a) }

// AcceptsFreeIDs reports whether ApplyAccepts would end a job with an id.
func (s *Set) AcceptsFreeIDs() bool {
	return slices.ContainsFunc(s.accepts, func(a Ack) bool { return a.Lease.id != "" })
}

// HasAccepts reports whether ApplyAccepts has something to do.
func (s *Set) HasAccepts() bool { return len(s.accepts) > 0 }

// ApplyAccepts ends the leases whose acknowledgements AddAccept has collected.
func (s *Set) ApplyAccepts() {
	for _, a := range s.accepts {
		a.Lease.End(a)
	}
	s.accepts = slices.Delete(s.accepts, 0, len(s.accepts))
}

// giveBack returns the jobs of the chosen leases to the queue, in the order of their offsets, if they have been handed out. If a lease
// has run out and its timer has not fired yet, giveBack fails the attempt instead.
func (s *Set) giveBack(chosen func(*Lease) bool) {
	s.ApplyAccepts()
	for _, l := range s.handedOut(chosen) {
		l.endIfLate()
		l.End(Ack{Type: Return})
	}
}

// End ends the lease, if it has not ended, and gives the job its next state. If the lease is pinned, the acknowledgement takes effect
// only after its last pin is resolved. End needs the lock.
func (l *Lease) End(a Ack) {
	if l.ended {
		return
	}
	if l.pins > 0 && !l.revoked {
		if l.pendingAck == nil {
			l.pendingAck = new(a)
		}
		return
	}
	q := l.queue()
	l.ended = true
	l.holder.inWork--
	l.holder.ActiveAt = q.Now.Elapsed
	delete(l.set.byKey, l.Key())
	l.trackWithdrawal()
	if l.partition.IsDeleted {
		delete(l.set.orphans, l.orphanKey())
	}
	if l.timer != nil {
		q.Clock.Cancel(l.timer)
	}
	if l.handedOut {
		l.noteEnd(a)
		q.CommitWithin(ledger.CommitDelay)
	}

	// An accepted job gives waiting requests nothing to do, unless they wait for its slot, for its parent, for
	// a poison candidate's turn or for the end of a trial.
	mayUnblock := a.Type != Accept || l.job.Is(jobtable.HasSlot|jobtable.IsChild|jobtable.Cancelled) || l.job.Crashes >= rules.CandidateAfter ||
		l.set.poison.IsBlocked || l.isTrial
	l.set.core.NoteLeaseEnd(mayUnblock)
	l.set.poison.IsAlone = false

	a.isCommitted = a.isCommitted || (a.Type == Accept && l.job.MayStillSucceed())
	e := l.eventOf(l.withOverrun(a))
	e.Doubt = l.doubtAfter(&a)
	counts := l.kind != nil && l.handedOut && (!l.job.Is(jobtable.Cancelled) || a.isCommitted)
	job := l.apply(e)
	if counts && !l.revoked {
		l.kind.CountEnd(&job, &e)
	}
	if job.State.IsDead() && !l.revoked && !l.partition.IsDeleted {
		l.blamePeeked(job)
	}
	if l.job.Is(jobtable.Replaced) && !l.revoked {
		l.set.wakeReplacement(l.id)
	}
}

// eventOf returns the event of an acknowledgement.
func (l *Lease) eventOf(a Ack) rules.Event {
	q := l.queue()
	kinds := [...]rules.EventKind{
		Accept: rules.Accepted, Release: rules.Released, Reject: rules.Rejected, Return: rules.Returned,
		Snooze: rules.Snoozed, Suspend: rules.Suspended,
	}
	e := rules.Event{
		Kind: kinds[a.Type], Reason: a.Reason, IsSpared: a.spared, IsExtended: a.Extends, Before: l.before, StartedAt: l.startedAt,
		RecordTime: l.recordTime, Result: a.result, IsCommitted: a.isCommitted, Worker: l.holder.Name,
		RetryAt:  q.Clock.ElapsedAfter(q.Now, a.Delay) + l.partition.SteadyShift,
		IsSilent: a.isSilent && l.number != 0, KindAttempts: a.kindAttempts, IsContinued: a.isContinued, IsDeathLogged: a.IsDeathLogged,
	}
	switch {
	case a.Type == Reject && a.IsAbortion:
		e.Kind = rules.Aborted
		e.Reason = rules.AbortPrefix + a.Reason
	case a.Type != Suspend || l.isWoken || a.isContinued:
	case a.Until.IsZero():
		e.Until = rules.NoDeadline
	default:
		e.Until = rules.DueMillis(a.Until)
	}
	return e
}

// doubtAfter says whether the attempt that ends may have run a step without saving it. A handler reads its notes before each
// step.
func (l *Lease) doubtAfter(a *Ack) rules.Doubt {
	switch {
	case a.isContinued:
		return rules.DoubtSettled
	case l.hasLostStep || (l.hasReadNotes && ((a.Type == Return && !a.IsOrderly) || a.isSilent)):
		return rules.DoubtRaised
	case l.hasSettledDoubt:
		return rules.DoubtSettled
	}
	return rules.DoubtStays
}

// withOverrun adjusts the acknowledgement of a handler that has exceeded its time. An Accept still counts. A Release gets the overrun
// in front of its own reason. A Return, as when Run stops, becomes a Release, since otherwise a job that always hangs would never be
// dead. That does not hold for a handler that has waited for a stalled disk.
func (l *Lease) withOverrun(a Ack) Ack {
	isLate := l.overrun || (l.limit != nil && l.handedOut && !l.queue().Now.Before(l.deadline))
	if !isLate || a.Type == Accept || (a.Type == Return && l.attempt.IsToBlame()) {
		return a
	}
	if !l.overrun {
		l.set.totals.Counts.Overruns++ // it has returned before the pool's timer has fired
	}
	reason := fmt.Sprintf("the handler took longer than MaxRunTime, %v", l.runTime)
	switch a.Type {
	case Return:
		a = Ack{Type: Release, Reason: reason}
	case Release:
		a.Reason = strings.TrimSuffix(reason+": "+a.Reason, ": ")
	}
	return a
}
