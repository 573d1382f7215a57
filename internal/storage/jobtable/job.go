package jobtable

import "fmt"

// State says what a job waits for. The numbers are stored.
type State uint8

const (
	// Finished is the state of an offset that the table does not have.
	Finished State = 0

	// Unclassified records have yet to be read. Some of their offsets may hold no job.
	Unclassified State = 14
	// Uncommitted is Unclassified for the records of a transaction that was open. Job.Key is its producer's id.
	Uncommitted State = 15
	// Deferred waits for the end of a transaction that is before it in the log.
	Deferred State = 16
	// Scheduled waits for NotBefore.
	Scheduled State = 2
	// Held waits for a slot of its key.
	Held State = 3
	// Fresh waits for a worker, and has waited for nothing else. Such jobs start in the order of the log.
	Fresh State = 13
	// Ready waits for a worker after another state. Such jobs start by ReadyBatch.
	Ready State = 1
	// PoisonCandidate waits for a worker, and was in work at several crashes in a row.
	PoisonCandidate State = 5
	// InWork has a lease. In a table that has just been loaded, it had one at a crash.
	InWork State = 4
	// Retrying waits for RetryAt.
	Retrying State = 6
	// CopyPending has been given up, and waits for the first try to copy it to the dead-letter topic.
	CopyPending State = 7
	// CopyFailed is dead. Its copy is tried again at RetryAt.
	CopyFailed State = 17
	// Dead needs no further copy.
	Dead State = 8

	// Accepted is finished, and its id is remembered. No job of a table has this state; see Table.AcceptedAt.
	Accepted State = 11
)

// States are those that a job of a table can have.
var States = []State{
	Unclassified, Uncommitted, Deferred, Scheduled, Held, Fresh, Ready, PoisonCandidate, InWork, Retrying, CopyPending,
	CopyFailed, Dead,
}

var stateNames = [indexCount]string{
	Finished: "finished", Unclassified: "unclassified", Uncommitted: "uncommitted", Deferred: "deferred",
	Scheduled: "scheduled", Held: "held", Fresh: "fresh", Ready: "ready", PoisonCandidate: "poison candidate",
	InWork: "in work", Retrying: "retrying", CopyPending: "copy pending", CopyFailed: "copy failed", Dead: "dead",
	Accepted: "accepted",
}

func (s State) String() string {
	if Index(s) < indexCount && stateNames[s] != "" {
		return stateNames[s]
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// Index returns the index that has the jobs in this state.
func (s State) Index() Index { return Index(s) }

// IsDead reports whether a job in this state has been given up.
func (s State) IsDead() bool { return s == CopyPending || s == CopyFailed || s == Dead }

// Flags are the yes-or-no facts of a job. The numbers are stored.
type Flags uint32

const (
	// HasSlot says that the job takes one of the slots of its key.
	HasSlot Flags = 1 << iota
	// Started says that it has had an attempt, so it does not give its slot to an earlier job.
	Started
	// Waited says that it has been scheduled, held or released, so it takes turns with fresh jobs.
	Waited
	// Alone says that it is in work, and no other job of the queue is.
	Alone
	// Draining says that it is in work, and that a crash does not count against it.
	Draining
	// Cancelled says that it is in work, and finished once its lease ends.
	Cancelled
	// Unreadable says that it is retrying because its record is damaged.
	Unreadable
	// Snoozed says that an attempt has ended with a snooze.
	Snoozed
	// NeverRead says that it is Unreadable, and becomes Unclassified again at its retry.
	NeverRead
	// Undated says that Since may be too early. The record has the exact time.
	Undated

	mixedAges  // the later jobs of the span have another Since than the first
	keyIndexed // it is in the index ScheduledByKey, which the jobs of earlier versions are not

	// HasNotes says that the table may have notes of the job.
	HasNotes
	// IsChild says that its record asks for a parent. Only a Link gives it one.
	IsChild
	// Suspended says that it is scheduled, and that a signal or its last child ends that.
	Suspended
	// Replaces says that its record takes its id from an open job.
	Replaces
	// Replaced says that it is Cancelled because a later record has taken its id.
	Replaced
	// Removed says that it is Cancelled because its record has left the log.
	Removed
	// Numbered says that it is in work in another process, under a lease that outlives this one; see Job.LeaseNumber.
	Numbered
	// Woken says that it is Numbered, and that a signal has come or its last child has ended during this attempt.
	Woken
	// Superseded says that it is dead, and that a later record of its id has taken its place.
	Superseded
	// Overdue says that the limit of its debounce has run out. If it waits, it has the place in the line of the job that it has
	// replaced. If it is Replaced, its attempt may still succeed.
	Overdue
	// Interrupted says that an attempt has ended without a word from its handler, which may have been in a step.
	Interrupted
	// Extended says that its handler has asked for further attempts, whatever the queue's limit.
	Extended
)

// MaxID is the greatest length of a job's id in bytes.
const MaxID = 255

// Job is the status of one record, or of a span of them. Times are in ms of the wall clock, unless they say otherwise.
type Job struct {
	Offset    int64
	Followers int64 // how many of the next offsets have the same status; 0 for a job with an id or a slot

	State    State
	Crashes  uint8 // in a row at which it was in work; 1 also after its workers have fallen silent twice
	Flags    Flags
	Attempts int32

	ID         string
	Key        int64 // a hash of the record's key; 0: it has none, or the queue has not needed it
	NotBefore  int64 // 0: none
	Since      int64 // when it became due: the later of its timestamp and NotBefore
	ReadyBatch int64 // jobs that became ready together share this number, as do those that are set aside for one kind
	RetryAt    int64 // by Summary.Steady
	// Time is that of its last failure. Before the first attempt of a job that has replaced others, it is when the first
	// of those was due. For a Cancelled job, it is when it got that flag.
	Time   int64
	Reason string
}

// Is reports whether the job has one of the flags.
func (j *Job) Is(flags Flags) bool { return j.Flags&flags != 0 }

// Set turns the flags on.
func (j *Job) Set(flags Flags) { j.Flags |= flags }

// Clear turns the flags off.
func (j *Job) Clear(flags Flags) { j.Flags &^= flags }

// LeaseNumber returns the number of a Numbered job's lease. A job in work needs no ReadyBatch, so that field holds it.
func (j *Job) LeaseNumber() int64 { return j.ReadyBatch }

// SetLeaseNumber makes the job Numbered, or for 0 ends that.
func (j *Job) SetLeaseNumber(number int64) {
	j.ReadyBatch = number
	j.Clear(Numbered | Woken)
	if number != 0 {
		j.Set(Numbered)
	}
}

// IsOpen reports whether the job may still run, or runs and has not been cancelled.
func (j *Job) IsOpen() bool {
	return j.State != Finished && j.State != Accepted && !j.State.IsDead() && !j.Is(Cancelled)
}

// MayStillSucceed reports whether the job has given its id to a later record, and may finish its attempt all the same.
func (j *Job) MayStillSucceed() bool { return j.Is(Replaced) && j.Is(Overdue) }

// Len returns the number of offsets in the span.
func (j *Job) Len() int64 { return j.Followers + 1 }

// End returns the offset after the span.
func (j *Job) End() int64 { return j.Offset + j.Len() }

func (j *Job) last() int64 { return j.Offset + j.Followers }

// Cut returns the part of the span that lies in [from, to). There must be one.
func (j Job) Cut(from, to int64) Job {
	from = max(from, j.Offset)
	to = min(to, j.End())
	if from > j.Offset && j.Is(mixedAges) {
		j.Set(Undated)
	}
	j.Offset = from
	j.Followers = to - from - 1
	if j.Followers == 0 {
		j.Clear(mixedAges)
	}
	return j
}

// First returns the first job of the span.
func (j Job) First() Job { return j.Cut(j.Offset, j.Offset+1) }

// Absorb makes next a part of the span if it follows at once and has the same status, and reports whether it has. The
// span's first job stays its oldest.
func (j *Job) Absorb(next *Job) bool {
	const private = mixedAges | keyIndexed | Undated
	mayShare := next.ID == "" && !next.Is(HasSlot|HasNotes|IsChild|Numbered) && next.State != Finished && next.Since >= j.Since
	if next.Offset != j.End() || !mayShare || next.Flags&^private != j.Flags&^private {
		return false
	}
	status := *next
	status.Offset = j.Offset
	status.Followers = j.Followers
	status.Flags = j.Flags
	status.Since = j.Since
	if status != *j {
		return false
	}

	j.Followers += next.Len()
	if next.Since != j.Since || next.Is(mixedAges|Undated) {
		j.Set(mixedAges)
	}
	return true
}

// Extend is Absorb for a job that differs from the span only in its offset and in Since.
func (j *Job) Extend(offset, since int64) bool {
	if offset != j.End() || since < j.Since {
		return false
	}
	j.Followers++
	if since != j.Since {
		j.Set(mixedAges)
	}
	return true
}
