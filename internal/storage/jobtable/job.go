package jobtable

import "fmt"

// State says what a job waits for. The numbers are stored.
type State uint8

const (
	// Finished is the state of an offset for which the table has no job.
	Finished State = 0

	// Unclassified records have yet to be read. Some of their offsets may hold no job.
	Unclassified State = 14
	// Uncommitted is Unclassified for the records of a transaction that was open. Job.Key is its producer's id.
	Uncommitted State = 15
	// Deferred waits for the end of a transaction that began earlier in the log.
	Deferred State = 16
	// Scheduled waits for NotBefore.
	Scheduled State = 2
	// Held waits for a slot of its key.
	Held State = 3
	// Fresh waits for a worker, and has never waited for anything else. Fresh jobs start in the order of the log.
	Fresh State = 13
	// Ready waits for a worker after it has been in another state. Ready jobs start in the order of ReadyBatch.
	Ready State = 1
	// PoisonCandidate waits for a worker, and was in work at several crashes in a row.
	PoisonCandidate State = 5
	// InWork has a lease. In a table that has just been loaded, the job had a lease when the process crashed.
	InWork State = 4
	// Retrying waits for RetryAt.
	Retrying State = 6
	// CopyPending has been given up, and waits for the first try to copy it to the dead-letter topic.
	CopyPending State = 7
	// CopyFailed is dead, and could not be copied to the dead-letter topic. The copy is retried at RetryAt.
	CopyFailed State = 17
	// Dead has been given up, and no copy to the dead-letter topic is pending.
	Dead State = 8

	// Accepted is finished, and its id is remembered. No job of a table has this state; see Table.AcceptedAt.
	Accepted State = 11
)

// States lists the states that a job in a table can have.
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
	// Started says that the job has had an attempt, so it does not give its slot to an earlier job.
	Started
	// Waited says that the job has been scheduled, held or released. Such jobs take turns with fresh jobs when they start.
	Waited
	// Alone says that the job is in work, and no other job of the queue is.
	Alone
	// Draining says that the job is in work, and that a crash does not count against it.
	Draining
	// Cancelled says that the job is in work, and will be finished when its lease ends.
	Cancelled
	// Unreadable says that the job is retrying because its record is damaged.
	Unreadable
	// Snoozed says that an attempt has ended with a snooze.
	Snoozed
	// NeverRead says that the job is Unreadable, and becomes Unclassified again at its retry.
	NeverRead
	// Undated says that Since may be too early. The record has the exact time.
	Undated

	mixedAges  // the later jobs of the span have another Since than the first
	keyIndexed // it is in the index ScheduledByKey; see HasKeyIndex

	// HasNotes says that the table may have notes of the job.
	HasNotes
	// IsChild says that the job's record claims to have a parent. The job has a parent only if there is a Link.
	IsChild
	// Suspended says that the job is scheduled, and that a signal or the end of its last child wakes it early.
	Suspended
	// Replaces says that the job's record takes over its id from an open job.
	Replaces
	// Replaced says that the job is Cancelled because a later record has taken its id.
	Replaced
	// Removed says that the job is Cancelled because its record has been removed from the log.
	Removed
	// Numbered says that the job is in work in another process, under a lease that outlives this process; see Job.LeaseNumber.
	Numbered
	// Woken says that the job is Numbered, and that a signal has come or its last child has ended during this attempt.
	Woken
	// Superseded says that the job is dead, and that a later record with the same id has taken its place.
	Superseded
	// Overdue says that the job's debounce has reached its time limit. A waiting job with this flag keeps the place in line of
	// the job that it has replaced. A Replaced job with this flag may still finish its attempt successfully.
	Overdue
	// Interrupted says that an attempt has ended without a result from its handler, which may have been in the middle of a step.
	Interrupted
	// Extended says that the job's handler has asked for further attempts, whatever the queue's limit.
	Extended
)

// MaxID is the greatest length of a job's id in bytes.
const MaxID = 255

// Job is the status of one record, or of a span of them. Times are in ms of the wall clock, unless they say otherwise.
type Job struct {
	Offset    int64
	Followers int64 // how many of the next offsets have the same status; 0 for a job with an id or a slot

	State    State
	Crashes  uint8 // consecutive crashes while it was in work; also set to 1 when its workers have fallen silent twice
	Flags    Flags
	Attempts int32

	ID         string
	Key        int64 // a hash of the record's key; 0: it has none, or the queue has not needed it
	NotBefore  int64 // 0: none
	Since      int64 // when it became due: the later of its timestamp and NotBefore
	ReadyBatch int64 // jobs that became ready together share this number, as do those that are set aside for one kind
	RetryAt    int64 // by Summary.Steady
	// Time is when the job last failed. Before the first attempt of a job that has replaced others, it is when the first of the
	// replaced jobs was due. For a Cancelled job, it is when the job got that flag.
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

// SetLeaseNumber stores the number of the job's lease, and sets the flag Numbered. A number of 0 clears the flag. Woken is
// cleared in both cases.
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

// MayStillSucceed reports whether the job has lost its id to a later record, but may still finish its attempt successfully.
func (j *Job) MayStillSucceed() bool { return j.Is(Replaced) && j.Is(Overdue) }

// Len returns the number of offsets in the span.
func (j *Job) Len() int64 { return j.Followers + 1 }

// End returns the offset after the span.
func (j *Job) End() int64 { return j.Offset + j.Len() }

func (j *Job) last() int64 { return j.Offset + j.Followers }

// Cut returns the part of the span that lies in [from, to). That part must not be empty.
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

// Absorb appends next to the span if next begins right after it and has the same status, and reports whether it did. It refuses a
// next with an earlier Since, so that the span's first job stays its oldest.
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

// Extend appends one job to the span as Absorb does, for a job that differs from the span only in its offset and in Since.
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
