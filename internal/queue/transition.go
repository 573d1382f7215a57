package queue

import (
	"cmp"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// eventKind is what can happen to a job. The comments name the states in which it happens.
type eventKind int8

const (
	// In Unclassified: its record has been read.
	classified eventKind = iota
	// In Scheduled and Retrying.
	timeCame
	// In Deferred.
	txnEnded
	// In Held.
	gotSlot
	// In any state that waits: it has to ask for a slot again, since PerKey has changed or an earlier job is held.
	requeued

	// These happen in the states that wait for a worker, when a job is about to start.
	started
	clockWentBack
	attemptsLowered
	postponed    // its id is not its own yet, or not any more
	foundDamaged // also in Unclassified

	// In a Scheduled job that is suspended: a signal has come, or its last child has ended.
	woken
	// In any state that waits.
	rescheduled

	// These happen in InWork.
	accepted
	released
	rejected
	snoozed
	suspended
	returned
	crashed
	drainBegan
	overran
	wokenInWork

	// In CopyPending and CopyFailed.
	copied
	copyFailed

	// In Scheduled, Retrying and the dead states.
	ranNow
	// In the dead states: a later record of its id has taken its place.
	superseded

	// In Dead, after KeepDead.
	dismissed
	// These happen in any state.
	cancelled
	replaced
	recordRemoved
	noted
)

// mayAdmit reports whether the event can end a job's wait for a time, a transaction or a slot.
func (k eventKind) mayAdmit() bool {
	return k == classified || k == timeCame || k == txnEnded || k == requeued || k == ranNow || k == woken || k == rescheduled
}

// keepsLease reports whether the event can happen to a job in work without ending its attempt.
func (k eventKind) keepsLease() bool {
	return k == drainBegan || k == overran || k == wokenInWork || k == recordRemoved || k == noted || k == replaced
}

// event is what has happened to a job, with the facts that the job itself does not have.
type event struct {
	kind eventKind

	isDuplicate  bool // classified, ranNow: another job blocks its id
	isSuperseded bool // classified, ranNow: a later record has replaced it already
	isBehindTxn  bool // where mayAdmit: an earlier record of the partition waits for the end of a transaction
	wasHeld      bool // gotSlot: it has really waited for the slot
	isAlone      bool // started: no other job of the queue runs beside it
	isSpared     bool // released: this does not use up its last attempt
	isExtended   bool // released: the job gets another attempt, whatever the queue's limit
	isCommitted  bool // accepted: it counts even if the job has been replaced, since a transaction has finished it or it is overdue
	isOverdue    bool // replaced: the limit of its debounce has run out

	doubt doubt // where an attempt ends

	until      int64             // suspended, rescheduled; by the wall clock
	startedAt  int64             // of the attempt that ends, by the wall clock; 0 if there is none
	recordTime int64             // where an attempt ends: the timestamp of the record; 0 if it is not known
	result     []byte            // accepted
	receipt    *jobtable.Receipt // accepted: it has happened in the last process

	leaseNumber int64 // started; 0: the lease ends with this process

	retryAt int64 // released, snoozed, postponed, foundDamaged, copyFailed; by the steady clock
	// reason is the error of classified, released, rejected, snoozed and crashed, and a note to the reason for copied.
	reason string
	before waitingStatus // returned
}

// isFailure reports whether an attempt has failed. A snooze with a reason is the failure of a step, which has attempts of its own.
func (e *event) isFailure() bool { return e.kind == released || e.kind == snoozed && e.reason != "" }

// doubt is what the end of an attempt says of the flag jobtable.Interrupted.
type doubt int8

const (
	doubtStays doubt = iota
	doubtRaised
	doubtSettled
)

// waitingStatus is what the start of a job changes, and a return puts back.
type waitingStatus struct {
	state      jobtable.State
	flags      jobtable.Flags
	attempts   int32
	readyBatch int64
}

// rules is the settings and the time by which a transition is decided. Times are in ms.
type rules struct {
	*meta.Queue
	wall   int64
	steady int64 // see jobtable.Summary
}

// transition returns the job after an event. It is the only code that gives a job a state.
//
// A job that needs a slot of its key becomes Held. If one is free, the caller follows with gotSlot at once.
func transition(job jobtable.Job, e *event, r *rules) jobtable.Job {
	if job.Is(jobtable.Cancelled) && !e.kind.keepsLease() {
		job.State = jobtable.Finished // its lease has ended
		return job
	}

	switch e.kind {
	case classified:
		switch {
		case e.isDuplicate || e.isSuperseded:
			job.State = jobtable.Finished
		case e.reason != "":
			r.giveUp(&job, e.reason)
		default:
			r.admit(&job, e)
		}
	case timeCame:
		r.endWait(&job, e)
	case txnEnded:
		r.admit(&job, e)
	case gotSlot:
		job.Set(jobtable.HasSlot)
		if e.wasHeld {
			job.Set(jobtable.Waited)
		}
		r.makeReady(&job)
	case requeued:
		job.Clear(jobtable.HasSlot)
		if job.IsOpen() && job.State != jobtable.Scheduled {
			r.admit(&job, e)
		}

	case woken:
		job.NotBefore = 0
		job.Since = r.wall
		r.admit(&job, e)
	case rescheduled:
		job.NotBefore = e.until
		job.Since = max(e.until, min(job.Since, r.wall))
		job.RetryAt = 0
		r.admit(&job, e)

	case started:
		job.State = jobtable.InWork
		job.Attempts = min(job.Attempts, math.MaxInt32-1) + 1
		job.Set(jobtable.Started)
		job.Clear(jobtable.Overdue)
		if e.isAlone {
			job.Set(jobtable.Alone)
		}
		if e.leaseNumber != 0 {
			job.SetLeaseNumber(e.leaseNumber)
		}
	case clockWentBack:
		r.schedule(&job)
	case attemptsLowered:
		r.giveUp(&job, fmt.Sprintf("MaxAttempts was lowered to %d", r.MaxAttempts))
	case postponed:
		job.State = jobtable.Retrying
		job.RetryAt = e.retryAt
		job.Set(jobtable.Waited)
	case foundDamaged:
		if job.State == jobtable.Unclassified || job.State == jobtable.Uncommitted {
			job.Key = 0
			job.Set(jobtable.NeverRead)
		}
		job.State = jobtable.Retrying
		job.RetryAt = e.retryAt
		job.Set(jobtable.Unreadable)

	case accepted, dismissed:
		job.State = jobtable.Finished
	case released, rejected, snoozed:
		r.endAttempt(&job, e)
	case suspended:
		r.suspend(&job, e)
	case returned:
		job.State = e.before.state
		job.Flags = e.before.flags | job.Flags&jobtable.HasNotes
		job.Attempts = e.before.attempts
		job.ReadyBatch = e.before.readyBatch
	case crashed:
		r.afterCrash(&job, e)
	case drainBegan:
		job.Set(jobtable.Draining)
	case wokenInWork:
		job.Set(jobtable.Woken)
	case overran:
		job.Clear(jobtable.Alone)

	case copied:
		job.State = jobtable.Dead
		job.Reason = kafka.Shorten(job.Reason, MaxReason-len(e.reason)) + e.reason
	case copyFailed:
		job.State = jobtable.CopyFailed
		job.RetryAt = e.retryAt

	case ranNow:
		r.runNow(&job, e)
	case superseded:
		job.Set(jobtable.Superseded)
	case cancelled:
		r.withdraw(&job, jobtable.Cancelled)
	case replaced:
		job.Clear(jobtable.Overdue)
		if e.isOverdue {
			job.Set(jobtable.Overdue)
		}
		r.withdraw(&job, jobtable.Cancelled|jobtable.Replaced)
	case recordRemoved:
		r.withdraw(&job, jobtable.Cancelled|jobtable.Removed)
	case noted:
		job.Set(jobtable.HasNotes)
	}
	switch e.doubt {
	case doubtRaised:
		job.Set(jobtable.Interrupted)
	case doubtSettled:
		job.Clear(jobtable.Interrupted)
	}
	if job.Is(jobtable.Numbered) && job.State != jobtable.InWork {
		job.SetLeaseNumber(0)
	}
	return job
}

// withdraw finishes a job that has not succeeded. One in work gets the flags instead, and keeps its slot until its lease
// ends.
func (r *rules) withdraw(job *jobtable.Job, flags jobtable.Flags) {
	if job.State == jobtable.InWork {
		job.Set(flags)
		job.Time = r.wall
	} else {
		job.State = jobtable.Finished
	}
}

// suspend has a job in work wait for a time or a note, without its slot. Maintenance ends a wait that is over already,
// since taking a slot again needs a read.
func (r *rules) suspend(job *jobtable.Job, e *event) {
	job.Crashes = 0
	job.Attempts--
	if r.hasNoAttemptLeft(job) { // see endAttempt
		job.Attempts = r.MaxAttempts - 1
	}
	job.Clear(jobtable.Alone | jobtable.Draining | jobtable.HasSlot)
	job.Set(jobtable.Suspended | jobtable.Waited)
	job.NotBefore = e.until
	job.Since = max(e.until, r.wall)
	job.RetryAt = 0
	job.State = jobtable.Scheduled
}

// isEarly reports whether the job must not start yet.
func (r *rules) isEarly(job *jobtable.Job) bool {
	if sabotage.On(sabotage.JobEarly) {
		return false
	}
	return job.NotBefore > max(r.wall, 0)
}

// isLimited reports whether the job needs a slot.
func (r *rules) isLimited(job *jobtable.Job) bool { return job.Key != 0 && r.PerKey > 0 }

// isExhausted reports whether a job has had all its attempts.
func (r *rules) isExhausted(attempts int32) bool {
	return r.MaxAttempts > 0 && attempts >= r.MaxAttempts
}

// hasNoAttemptLeft is isExhausted for a job whose handler may have a higher limit. Crashes count against the queue's.
func (r *rules) hasNoAttemptLeft(job *jobtable.Job) bool {
	return r.isExhausted(job.Attempts) && !job.Is(jobtable.Extended)
}

// admit has a job wait for the first thing that it still needs.
func (r *rules) admit(job *jobtable.Job, e *event) {
	job.Clear(jobtable.Unreadable)
	if r.isEarly(job) {
		r.schedule(job)
		return
	}
	job.Clear(jobtable.Suspended)
	switch {
	case e.isBehindTxn && !job.Is(jobtable.Started):
		job.State = jobtable.Deferred
		job.Clear(jobtable.HasSlot)
	case r.isLimited(job) && !job.Is(jobtable.HasSlot):
		job.State = jobtable.Held
	default:
		r.makeReady(job)
	}
}

// schedule has a job wait for its due time. One that has had an attempt keeps its slot.
func (r *rules) schedule(job *jobtable.Job) {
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
func (r *rules) makeReady(job *jobtable.Job) {
	if !job.Is(jobtable.Overdue) {
		job.ReadyBatch = 0 // the partition gives a ready job its number
	}
	switch {
	case job.RetryAt > r.steady:
		job.State = jobtable.Retrying
		job.Set(jobtable.Waited)
	case job.Crashes >= candidateAfter:
		job.State = jobtable.PoisonCandidate
	case job.Is(jobtable.Waited | jobtable.Started):
		job.State = jobtable.Ready
	default:
		job.State = jobtable.Fresh
	}
}

// endWait follows the time for which a job has waited.
func (r *rules) endWait(job *jobtable.Job, e *event) {
	if !job.Is(jobtable.NeverRead) {
		r.admit(job, e)
		return
	}
	job.State = jobtable.Unclassified
	job.RetryAt = 0
	job.Clear(jobtable.NeverRead | jobtable.Unreadable)
}

// endAttempt has a job that has not succeeded wait for its next attempt, or gives it up.
func (r *rules) endAttempt(job *jobtable.Job, e *event) {
	job.Crashes = 0
	job.Clear(jobtable.Alone | jobtable.Draining)
	if e.kind == snoozed {
		job.Attempts--
	}
	if e.kind == snoozed && !e.isFailure() {
		job.Set(jobtable.Snoozed)
	}
	switch {
	case e.isExtended:
		job.Set(jobtable.Extended)
	case e.kind == released && !e.isSpared:
		job.Clear(jobtable.Extended)
	}
	// A poison candidate may have had more than its share, so a snooze leaves it one attempt too.
	if (e.isSpared || e.kind == snoozed) && r.hasNoAttemptLeft(job) {
		job.Attempts = r.MaxAttempts - 1
	}
	if e.kind == rejected || r.hasNoAttemptLeft(job) {
		r.giveUp(job, cmp.Or(e.reason, client.ReasonLastRelease))
		return
	}
	if e.kind == released {
		job.Time = r.wall
	}
	if e.isFailure() {
		job.Reason = kafka.Shorten(e.reason, MaxReason)
	}
	if sabotage.On(sabotage.KeyOutOfOrder) {
		job.Clear(jobtable.HasSlot)
	}
	job.RetryAt = e.retryAt
	job.Set(jobtable.Waited)
	r.makeReady(job)
}

// afterCrash gives a job its next state that was in work when the last process ended.
func (r *rules) afterCrash(job *jobtable.Job, e *event) {
	wasAlone := job.Is(jobtable.Alone)
	wasDraining := job.Is(jobtable.Draining)
	job.Clear(jobtable.Alone | jobtable.Draining | jobtable.Waited)

	switch {
	case wasDraining:
		job.Attempts--
	case wasAlone && r.isExhausted(job.Attempts):
		r.giveUp(job, e.reason)
		return
	default:
		job.Crashes = min(job.Crashes+1, maxCrashes)
		if r.isExhausted(job.Attempts) { // it gets further attempts, since another job may have been the cause
			job.Crashes = max(job.Crashes, candidateAfter)
		}
	}
	r.makeReady(job)
}

// giveUp makes a job dead. That frees its slot and its id.
func (r *rules) giveUp(job *jobtable.Job, reason string) {
	job.Clear(jobtable.HasSlot | jobtable.Unreadable | jobtable.Overdue | jobtable.Extended)
	job.Time = r.wall
	job.Reason = kafka.Shorten(reason, MaxReason)
	job.State = jobtable.Dead
	if r.DeadLetter != "" {
		job.State = jobtable.CopyPending
		job.RetryAt = 0
	}
}

// runNow ends the wait of a job for a time. A dead one begins with its first attempt again.
func (r *rules) runNow(job *jobtable.Job, e *event) {
	if e.isDuplicate || e.isSuperseded {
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
	job.RetryAt = r.steady // its wait for a worker counts from now
	job.Since = min(job.Since, r.wall)
	r.endWait(job, e)
	if job.State == jobtable.Fresh {
		job.State = jobtable.Ready
	}
}

// MaxReason is the greatest length in bytes of the error text that a job keeps.
const MaxReason = kafka.MaxReason
