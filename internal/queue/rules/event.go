package rules

import (
	"cmp"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// EventKind is what can happen to a job. The comments name the states in which it happens.
type EventKind int8

const (
	// In Unclassified: its record has been read.
	Classified EventKind = iota
	// In Scheduled and Retrying.
	TimeCame
	// In Deferred.
	TxnEnded
	// In Retrying, before the first attempt: what the job was Postponed for is over.
	Unpostponed
	// In Held.
	GotSlot
	// In any state that waits: it has to ask for a slot again, since PerKey has changed or an earlier job is held.
	Requeued

	// These happen in the states that wait for a worker, when a job is about to start.
	Started
	ClockWentBack
	AttemptsLowered
	RoundLost    // it has continued, and a repair has lost its arguments
	UndoHeld     // it is a late undo, which is left to an operator
	Postponed    // its id is not its own yet or not any more, or its key has used up its rate
	Blocked      // the last job of its id is being undone
	FoundDamaged // also in Unclassified
	SetAside     // the worker that asks does not run its kind

	// In a Ready job that is set aside: no worker of its kind has come.
	TakenFromLine

	// In a Scheduled job that is suspended: a signal has come, or its last child has ended.
	Woken
	// In any state that waits.
	Rescheduled

	// These happen in InWork.
	Accepted
	Released
	Rejected
	Aborted
	Snoozed
	Suspended
	Returned
	Crashed
	DrainBegan
	Overran
	WokenInWork

	// In CopyPending and CopyFailed.
	Copied
	CopyFailed

	// In Scheduled, Retrying and the dead states.
	RanNow
	// In the dead states: a later record of its id has taken its place.
	Superseded

	// In Dead, after KeepDead.
	Dismissed
	// These happen in any state.
	Cancelled
	Replaced
	RecordRemoved
	Noted
)

// MayAdmit reports whether the event can end a job's wait for a time, a transaction or a slot.
func (k EventKind) MayAdmit() bool {
	switch k {
	case Classified, TimeCame, TxnEnded, Unpostponed, Requeued, RanNow, Woken, Rescheduled:
		return true
	}
	return false
}

// keepsLease reports whether the event can happen to a job in work without ending its attempt.
func (k EventKind) keepsLease() bool {
	return k == DrainBegan || k == Overran || k == WokenInWork || k == RecordRemoved || k == Noted || k == Replaced
}

// EndsAttempt reports whether the event is the end of a lease.
func (k EventKind) EndsAttempt() bool { return Accepted <= k && k <= Crashed }

// IsEdit reports whether the event counts for ledger.Queue.Edits. A release does not, since a lease that runs out ends with one.
func (k EventKind) IsEdit() bool {
	switch k {
	case Started, Accepted, Rejected, Aborted, Snoozed, Suspended, Rescheduled, RanNow, Cancelled:
		return true
	}
	return false
}

// Event is what has happened to a job, with the facts that the job itself does not have.
type Event struct {
	Kind EventKind

	IsDuplicate   bool // Classified, RanNow: another job blocks its id
	IsSuperseded  bool // Classified, RanNow: a later record has replaced it already
	IsBehindTxn   bool // where MayAdmit: an earlier record of the partition waits for the end of a transaction
	CoversEarlier bool // Superseded: so are all earlier dead jobs of its id and kind in the partition
	WasHeld       bool // GotSlot: it has really waited for the slot
	IsUnclaimed   bool // SetAside: no worker runs its kind
	IsAlone       bool // Started: no other job of the queue runs beside it
	IsSpared      bool // Released: this does not use up its last attempt
	IsSilent      bool // Released: a worker in another process has let its numbered lease run out
	IsExtended    bool // Released: the job gets another attempt, whatever the queue's limit
	IsCommitted   bool // Accepted: it counts even if the job has been replaced, since a transaction has finished it or it is overdue
	IsOverdue     bool // Replaced: the limit of its debounce has run out
	IsNextRound   bool // Replaced: by its own next round, so it is about to succeed
	IsContinued   bool // Suspended: it begins a further round
	IsRepair      bool // RanNow: a repair caused it, and has an event of its own in the timeline
	IsDeathLogged bool // Released, Rejected: the worker has logged that the job is dead

	Doubt Doubt // where an attempt ends
	Order Order // Cancelled, Replaced

	Until      int64             // Suspended, Blocked, Rescheduled; by the wall clock
	StartedAt  int64             // of the attempt that ends, by the wall clock; 0 if there is none
	RecordTime int64             // where an attempt ends: the timestamp of the record; 0 if it is not known
	Worker     string            // where an attempt ends; "" for a handler in this process
	Result     []byte            // Accepted
	Voucher    *jobtable.Voucher // Accepted: set if the last process committed the success

	LeaseNumber  int64 // Started; 0: the lease ends with this process
	Line         int64 // SetAside
	KindAttempts int32 // Released in silence; see Rules.ForKind

	RetryAt int64 // Released, Snoozed, Postponed, FoundDamaged, CopyFailed; by the steady clock
	// Reason is the error text for Classified, Released, Rejected, Snoozed and Crashed. For Copied, it is appended to the job's reason.
	// For Aborted and Cancelled, it is the cause; see CauseOf.
	Reason string
	Before WaitingStatus // Returned
}

// IsFailure reports whether an attempt has failed. A snooze with a reason is the failure of a step, which has attempts of its
// own.
func (e *Event) IsFailure() bool { return e.Kind == Released || (e.Kind == Snoozed && e.Reason != "") }

// Order says how far the cancelling of a job goes. The zero value leaves its descendants running, and runs its undos.
type Order struct {
	IsTree    bool // its descendants are cancelled too
	SkipsUndo bool
	Call      int64 // see jobtable.Ending
}

// Merge returns the order that does what both do. Undos run unless both skip them.
func (o Order) Merge(other Order) Order {
	return Order{IsTree: o.IsTree || other.IsTree, SkipsUndo: o.SkipsUndo && other.SkipsUndo, Call: cmp.Or(other.Call, o.Call)}
}

// Doubt says whether the end of an attempt sets, clears or keeps the flag jobtable.Interrupted.
type Doubt int8

const (
	DoubtStays Doubt = iota
	DoubtRaised
	DoubtSettled
)

// WaitingStatus holds the fields of a job that the event Started changes, and that Returned restores.
type WaitingStatus struct {
	State      jobtable.State
	Flags      jobtable.Flags
	Attempts   int32
	ReadyBatch int64
}
