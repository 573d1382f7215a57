package rules

import (
	"cmp"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Rules is the settings and the time by which a transition is decided. Times are in ms.
type Rules struct {
	MaxAttempts   int32
	PerKey        int32 // see Slots
	IsRateOnly    bool  // a key has slots only for its rate, so a job gives its slot up when it starts
	HasDeadLetter bool
	Wall          int64
	Steady        int64 // see jobtable.Summary
}

// Transition returns the job after an event. It is the only code that gives a job a state.
//
// A job that needs a slot of its key becomes Held. If a slot is free, the caller must apply GotSlot at once.
func Transition(job jobtable.Job, e *Event, r Rules) jobtable.Job {
	if job.Is(jobtable.Cancelled) && !e.Kind.keepsLease() {
		job.State = jobtable.Finished // its lease has ended
		return job
	}

	switch e.Kind {
	case Classified:
		switch {
		case e.IsDuplicate || e.IsSuperseded:
			job.State = jobtable.Finished
		case e.Reason != "":
			r.giveUp(&job, e.Reason)
		default:
			r.admit(&job, e)
		}
	case TimeCame:
		r.endWait(&job, e)
	case TxnEnded:
		r.admit(&job, e)
	case Unpostponed:
		job.RetryAt = r.Steady
		r.admit(&job, e)
	case GotSlot:
		job.Set(jobtable.HasSlot)
		if e.WasHeld {
			job.Set(jobtable.Waited)
		}
		r.makeReady(&job)
	case Requeued:
		job.Clear(jobtable.HasSlot)
		if job.IsOpen() && job.State != jobtable.Scheduled {
			r.admit(&job, e)
		}

	case Woken:
		job.NotBefore = 0
		job.Since = r.Wall
		r.admit(&job, e)
	case Rescheduled:
		job.State = jobtable.Scheduled // see IsEarly
		job.NotBefore = e.Until
		job.Since = max(e.Until, min(job.Since, r.Wall))
		job.RetryAt = 0
		r.admit(&job, e)

	case Started:
		job.State = jobtable.InWork
		job.NotBefore = 0
		job.Attempts = min(job.Attempts, math.MaxInt32-1) + 1
		job.Set(jobtable.Started)
		job.Clear(jobtable.Overdue)
		if r.IsRateOnly {
			job.Clear(jobtable.HasSlot)
		}
		if e.IsAlone {
			job.Set(jobtable.Alone)
		}
		if e.LeaseNumber != 0 {
			job.SetLeaseNumber(e.LeaseNumber)
		}
	case ClockWentBack:
		r.schedule(&job)
	case AttemptsLowered:
		r.giveUp(&job, fmt.Sprintf("MaxAttempts was lowered to %d", r.MaxAttempts))
	case RoundLost:
		r.giveUp(&job, "the job has continued, and a repair has lost the arguments of its round")
	case UndoHeld:
		r.giveUp(&job, ReasonHeldUndo)
	case Postponed:
		job.State = jobtable.Retrying
		job.RetryAt = e.RetryAt
		job.Set(jobtable.Waited)
	case Blocked:
		r.block(&job, e.Until)
	case FoundDamaged:
		if job.State == jobtable.Unclassified || job.State == jobtable.Uncommitted {
			job.Key = 0
			job.Set(jobtable.NeverRead)
		}
		job.State = jobtable.Retrying
		job.RetryAt = e.RetryAt
		job.Set(jobtable.Unreadable)
	case SetAside:
		r.setAside(&job, e)
	case TakenFromLine:
		job.ReadyBatch = 0

	case Accepted, Dismissed:
		job.State = jobtable.Finished
	case Released, Rejected, Snoozed:
		r.ForKind(e.KindAttempts).endAttempt(&job, e)
	case Aborted:
		job.State = jobtable.Finished
		job.Reason = kafka.Shorten(e.Reason, MaxReason)
	case Suspended:
		r.suspend(&job, e)
	case Returned:
		job.State = e.Before.State
		const current = jobtable.HasNotes | jobtable.HasSlot // taking a slot back would need a read
		job.Flags = e.Before.Flags&^current | job.Flags&current
		job.Attempts = e.Before.Attempts
		job.ReadyBatch = e.Before.ReadyBatch
	case Crashed:
		r.afterCrash(&job, e)
	case DrainBegan:
		job.Set(jobtable.Draining)
	case WokenInWork:
		job.Set(jobtable.Woken)
	case Overran:
		job.Clear(jobtable.Alone)

	case Copied:
		job.State = jobtable.Dead
		job.Reason = kafka.Shorten(job.Reason, MaxReason-len(e.Reason)) + e.Reason
	case CopyFailed:
		job.State = jobtable.CopyFailed
		job.RetryAt = e.RetryAt

	case RanNow:
		r.runNow(&job, e)
	case Superseded:
		job.Set(jobtable.Superseded)
		job.Clear(jobtable.Replaces)
		if e.CoversEarlier {
			job.Set(jobtable.Replaces)
		}
	case Cancelled:
		job.Reason = cmp.Or(e.Reason, job.Reason)
		r.withdraw(&job, jobtable.Cancelled)
	case Replaced:
		job.Clear(jobtable.Overdue)
		if e.IsOverdue {
			job.Set(jobtable.Overdue)
		}
		r.withdraw(&job, jobtable.Cancelled|jobtable.Replaced)
	case RecordRemoved:
		r.withdraw(&job, jobtable.Cancelled|jobtable.Removed)
	case Noted:
		job.Set(jobtable.HasNotes)
	}
	// If slots exist only for the rate, a job that waits for a time must not keep one.
	if r.IsRateOnly && e.Kind != GotSlot && (job.State == jobtable.Scheduled || job.State == jobtable.Retrying) {
		job.Clear(jobtable.HasSlot)
	}
	switch e.Doubt {
	case DoubtRaised:
		job.Set(jobtable.Interrupted)
	case DoubtSettled:
		job.Clear(jobtable.Interrupted)
	}
	if job.Is(jobtable.Numbered) && job.State != jobtable.InWork {
		job.SetLeaseNumber(0)
	}
	return job
}

// withdraw finishes a job that has not succeeded. A job in work only gets the flags, and keeps its slot until its lease ends. Its Time is
// set at the first withdrawal, so that the history lists it before its successors.
func (r Rules) withdraw(job *jobtable.Job, flags jobtable.Flags) {
	if job.State != jobtable.InWork {
		job.State = jobtable.Finished
		return
	}
	if !job.Is(jobtable.Cancelled) {
		job.Time = r.Wall
	}
	job.Set(flags)
}

// suspend makes a job in work wait for a time or a note, without its slot. Even if the wait is already over, ending it is left to
// maintenance, since taking a slot again needs a read.
func (r Rules) suspend(job *jobtable.Job, e *Event) {
	job.Crashes = 0
	job.Attempts--
	if r.HasNoAttemptLeft(job) { // see endAttempt
		job.Attempts = r.MaxAttempts - 1
	}
	if e.IsContinued {
		job.Attempts = 0
		job.Reason = ""
		job.Clear(jobtable.Snoozed | jobtable.Extended)
	}
	job.Clear(jobtable.Alone | jobtable.Draining)
	r.block(job, e.Until)
}

// block has a job wait without its slot, until a time or until it is woken.
func (r Rules) block(job *jobtable.Job, until int64) {
	job.Clear(jobtable.HasSlot | jobtable.Overdue)
	job.Set(jobtable.Suspended | jobtable.Waited)
	job.NotBefore = until
	job.Since = max(until, r.Wall)
	job.RetryAt = 0
	job.State = jobtable.Scheduled
}

// IsEarly reports whether the job must not start yet. A job that has had an attempt waits for a time only once, so it does not return to
// that wait if the wall clock steps back.
func (r Rules) IsEarly(job *jobtable.Job) bool {
	if sabotage.On(sabotage.JobEarly) {
		return false
	}
	return job.NotBefore > max(r.Wall, 0) && (job.State == jobtable.Scheduled || !job.Is(jobtable.Started))
}

// IsLimited reports whether the job needs a slot.
func (r Rules) IsLimited(job *jobtable.Job) bool { return job.Key != 0 && r.PerKey > 0 }

// IsExhausted reports whether a job has had all its attempts.
func (r Rules) IsExhausted(attempts int32) bool {
	return r.MaxAttempts > 0 && attempts >= r.MaxAttempts
}

// ForKind returns the rules by which crashes count against a job whose kind has the limit maxAttempts. The lower of that limit and the
// queue's applies, and 0 means the queue's. The handler itself counts all other failures.
func (r Rules) ForKind(maxAttempts int32) Rules {
	if maxAttempts > 0 && !r.IsExhausted(maxAttempts) {
		r.MaxAttempts = maxAttempts
	}
	return r
}

// HasNoAttemptLeft reports whether a job has had all its attempts, and its handler has not extended the queue's limit.
func (r Rules) HasNoAttemptLeft(job *jobtable.Job) bool {
	return r.IsExhausted(job.Attempts) && !job.Is(jobtable.Extended)
}

// admit gives a job the state for the first thing that it still has to wait for: its due time, an earlier transaction, a slot or a
// worker.
func (r Rules) admit(job *jobtable.Job, e *Event) {
	job.Clear(jobtable.Unreadable)
	if r.IsEarly(job) {
		r.schedule(job)
		return
	}
	job.Clear(jobtable.Suspended)
	switch {
	case e.IsBehindTxn && !job.Is(jobtable.Started):
		job.State = jobtable.Deferred
		job.Clear(jobtable.HasSlot)
	case r.IsLimited(job) && !job.Is(jobtable.HasSlot) && !(r.IsRateOnly && job.RetryAt > r.Steady):
		job.State = jobtable.Held
	default:
		r.makeReady(job)
	}
}

// schedule makes a job wait for its due time. A job that has had an attempt keeps its slot.
func (r Rules) schedule(job *jobtable.Job) {
	if !job.Is(jobtable.Started) {
		job.Clear(jobtable.HasSlot)
	}
	job.State = jobtable.Scheduled
	job.Set(jobtable.Waited)
	if sabotage.On(sabotage.JobLost) {
		job.State = jobtable.Finished
	}
}

// makeReady has a job that needs no further slot wait for its next attempt.
func (r Rules) makeReady(job *jobtable.Job) {
	if !job.Is(jobtable.Overdue) {
		job.ReadyBatch = 0 // the partition gives a ready job its number
	}
	switch {
	case job.RetryAt > r.Steady:
		job.State = jobtable.Retrying
		job.Set(jobtable.Waited)
	case job.Crashes >= CandidateAfter:
		job.State = jobtable.PoisonCandidate
	case job.Is(jobtable.Waited | jobtable.Started):
		job.State = jobtable.Ready
	default:
		job.State = jobtable.Fresh
	}
}

// endWait gives a job its next state when the time that it waited for has come. A job whose record was never read becomes Unclassified
// again.
func (r Rules) endWait(job *jobtable.Job, e *Event) {
	if !job.Is(jobtable.NeverRead) {
		r.admit(job, e)
		return
	}
	job.State = jobtable.Unclassified
	job.RetryAt = 0
	job.Clear(jobtable.NeverRead | jobtable.Unreadable)
}

// endAttempt handles an attempt that did not succeed. The job waits for its next attempt, or becomes dead.
func (r Rules) endAttempt(job *jobtable.Job, e *Event) {
	job.Crashes = 0
	if e.IsSilent && WasSilent(job) {
		job.Crashes = 1 // see WasSilentTwice
	}
	job.Clear(jobtable.Alone | jobtable.Draining)
	if e.Kind == Snoozed {
		job.Attempts--
	}
	if e.Kind == Snoozed && !e.IsFailure() {
		job.Set(jobtable.Snoozed)
	}
	switch {
	case e.IsExtended:
		job.Set(jobtable.Extended)
	case e.Kind == Released && !e.IsSpared:
		job.Clear(jobtable.Extended)
	}
	// A poison candidate may have exceeded its limit of attempts, so a snooze also leaves the job one attempt.
	if (e.IsSpared || e.Kind == Snoozed) && r.HasNoAttemptLeft(job) {
		job.Attempts = r.MaxAttempts - 1
	}
	if e.Kind == Rejected || r.HasNoAttemptLeft(job) {
		r.giveUp(job, cmp.Or(e.Reason, client.ReasonLastRelease))
		return
	}
	if e.Kind == Released {
		job.Time = r.Wall
	}
	if e.IsFailure() {
		job.Reason = kafka.Shorten(e.Reason, MaxReason)
	}
	if sabotage.On(sabotage.KeyOutOfOrder) {
		job.Clear(jobtable.HasSlot)
	}
	job.RetryAt = e.RetryAt
	job.Set(jobtable.Waited)
	r.makeReady(job)
}

// afterCrash sets the next state of a job that was in work when the last process ended.
func (r Rules) afterCrash(job *jobtable.Job, e *Event) {
	wasAlone := job.Is(jobtable.Alone)
	wasDraining := job.Is(jobtable.Draining)
	job.Clear(jobtable.Alone | jobtable.Draining | jobtable.Waited)

	switch {
	case wasDraining:
		job.Attempts--
	case wasAlone: // only a last attempt runs alone
		r.giveUp(job, e.Reason)
		return
	default: // it gets further attempts beyond its limit, since another job may have been the cause
		job.Crashes = min(job.Crashes+1, maxCrashes)
	}
	r.makeReady(job)
}

// giveUp makes a job dead. That frees its slot and its id.
func (r Rules) giveUp(job *jobtable.Job, reason string) {
	job.Clear(jobtable.HasSlot | jobtable.Unreadable | jobtable.Overdue | jobtable.Extended)
	job.Time = r.Wall
	job.Reason = kafka.Shorten(reason, MaxReason)
	job.State = jobtable.Dead
	if r.HasDeadLetter {
		job.State = jobtable.CopyPending
		job.RetryAt = 0
	}
}

// runNow makes a job due at once. A dead job starts again with its first attempt.
func (r Rules) runNow(job *jobtable.Job, e *Event) {
	if e.IsDuplicate || e.IsSuperseded {
		job.State = jobtable.Finished
		return
	}
	if job.State.IsDead() {
		job.Attempts = 0
		job.Crashes = 0
		job.Time = 0
		job.Reason = ""
		job.Clear(jobtable.Started | jobtable.Waited | jobtable.Snoozed)
	}
	job.NotBefore = 0
	job.RetryAt = r.Steady // its wait for a worker counts from now
	job.Since = min(job.Since, r.Wall)
	r.endWait(job, e)
	if job.State == jobtable.Fresh {
		job.State = jobtable.Ready
	}
}
