package stream

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The names of the headers that a queue acts on. Consumers and groups ignore them. If a record has the same header twice, the
// last one counts. A job with an invalid header is dead at once, and its error says why.
const (
	// HeaderDue holds milliseconds since 1970 as decimal text; see NotBefore. A value that looks like a present-day
	// time in seconds, microseconds or nanoseconds is not valid, nor is one that looks like a date, such as 20270301.
	// To store such a number anyway, give it a sign, as in +1803891600.
	HeaderDue = "runnel.due"
	// HeaderDeadline holds a time as HeaderDue does; see NotAfter.
	HeaderDeadline = "runnel.deadline"
	// HeaderJobID holds up to 255 bytes; see JobID.
	HeaderJobID = "runnel.id"
	// HeaderReplace holds milliseconds as decimal text; see Replace.
	HeaderReplace = "runnel.replace"
	// HeaderKind holds the name of a job's kind, which package stream/job sets. JobFilter.Kind selects by it, and
	// Metrics.JobKinds counts by it.
	HeaderKind = "runnel.kind"
)

// MaxJobID is the maximum length of a job's id in bytes.
const MaxJobID = 255

// NotBefore returns a header that delays a job: a queue does not start it before t, according to Options.WallClock. t is rounded
// up to a millisecond. Any time is valid. Without a keeper, a cluster refuses the record with ErrUnsupported.
func NotBefore(t time.Time) Header {
	return Header{Key: HeaderDue, Value: kafka.FormatDue(kafka.MillisUp(t))}
}

// NotAfter returns a header that gives a job a deadline. If the job is still open at t, according to Options.WallClock, the queue
// cancels it as Jobs.CancelTree does. The job never starts from t on. t is rounded up to a millisecond. It is also the deadline of the
// handler's context, which then ends with the cause ErrJobCancelled.
//
// A job that is dead at its deadline stays dead, and is cancelled if you try to run it again. The queue logs each expiry. A next round
// (see Delivery.Finish) does not inherit the deadline, so give its record a header of its own.
//
// Without a keeper, a cluster refuses the record with ErrUnsupported.
func NotAfter(t time.Time) Header {
	return Header{Key: HeaderDeadline, Value: kafka.FormatDue(kafka.MillisUp(t))}
}

// NotAfter returns the deadline of a delivery's job by the clock of package time, or zero. It is never before the queue's own deadline.
func (*deliveryInside) NotAfter(d *Delivery) time.Time {
	text, ok := d.header(HeaderDeadline)
	if !ok {
		return time.Time{}
	}
	millis, err := kafka.ParseDue(string(text), d.Timestamp.UnixMilli())
	if err != nil { // an operator has revived the job
		return time.Time{}
	}
	reached, _ := d.attempt().Now()
	return time.Now().Add(kafka.Elapsed(reached.UnixMilli(), millis))
}

// JobID returns the header that gives a job an id of up to 255 bytes; "" means no id. The methods of Jobs find the job by its id,
// and the queue drops duplicates.
//
// An id applies to all topics and partitions of a queue. It is blocked while its job is open, which means neither
// finished nor dead, and for QueueConfig.DedupWindow after the job is accepted. A dead or cancelled job does not block
// its id. A record is a duplicate if its id was blocked when the record was stored or its transaction committed,
// however late the queue reads it. A duplicate is finished without running. If several unread records in different
// partitions have the same id, any one of them may become the job. A crash can make a record unread again, so give
// the records of an id one key if the first must win.
//
// A record is never the duplicate or the replacement of a job with another HeaderKind. Jobs.Enqueue refuses it, and if it was produced
// in another way, it is dead. A next round may have any kind; see Delivery.Finish.
//
// A duplicate may run if the queue has lost the time of its arrival. That happens if the duplicate's partition has
// failed when the first job ends. It can also happen if the program crashes just after the arrival, and starts again
// after the window.
//
// Without a keeper, a cluster refuses the record with ErrUnsupported.
func JobID(id string) Header { return Header{Key: HeaderJobID, Value: []byte(id)} }

var (
	// ErrUnknownJob: the queue has no open or dead job with this id, and remembers no finished one.
	ErrUnknownJob error = kafka.ErrUnknownJob
	// ErrJobCancelled is the context.Cause of a handler whose job has been cancelled.
	ErrJobCancelled error = kafka.ErrJobCancelled
	// ErrSignalRefused: the job has another value for a signal of this name, or its job.Await has timed out.
	ErrSignalRefused error = kafka.ErrSignalRefused
)

// JobState is the state of a job in a queue. A job is open until it is dead or finished.
type JobState int8

const (
	// JobReady waits for a worker.
	JobReady JobState = iota + 1
	// JobScheduled waits for the time of its NotBefore, or is suspended.
	JobScheduled
	// JobHeld waits for earlier jobs of its key, or for its rate; see QueueConfig.PerKey and RatePerKey.
	JobHeld
	// JobInWork has been delivered, and has not been acknowledged yet.
	JobInWork
	// JobRetrying waits for the end of a backoff or a Snooze.
	JobRetrying
	// JobDead has been given up. Its copy to QueueConfig.DeadLetter may not have been written yet.
	JobDead
	// JobFinished has been accepted, cancelled or replaced. A queue remembers a finished job for QueueConfig.KeepFinished.
	// Without KeepFinished it remembers only accepted jobs with an id, for QueueConfig.DedupWindow.
	JobFinished
)

// jobStates has the name of each state, and the states of the store that it stands for.
var jobStates = [...]struct {
	name   string
	stored []jobtable.State
}{
	JobReady:     {"ready", rules.ReadyStates},
	JobScheduled: {"scheduled", []jobtable.State{jobtable.Scheduled}},
	JobHeld:      {"held", []jobtable.State{jobtable.Held}},
	JobInWork:    {"in-work", []jobtable.State{jobtable.InWork}},
	JobRetrying:  {"retrying", []jobtable.State{jobtable.Retrying}},
	JobDead:      {"dead", rules.DeadStates},
	JobFinished:  {"finished", []jobtable.State{jobtable.Accepted}},
}

func (s JobState) isValid() bool { return JobReady <= s && s <= JobFinished }

// String returns ready, scheduled, held, in-work, retrying, dead or finished.
func (s JobState) String() string {
	if !s.isValid() {
		return fmt.Sprintf("JobState(%d)", int8(s))
	}
	return jobStates[s].name
}

// MarshalText returns the text of String.
func (s JobState) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText reads the text of String. Errors: ErrInvalidConfig.
func (s *JobState) UnmarshalText(text []byte) error {
	for state := JobReady; state <= JobFinished; state++ {
		if state.String() == string(text) {
			*s = state
			return nil
		}
	}
	return fmt.Errorf("%w: %.40q is none of the states ready, scheduled, held, in-work, retrying, dead and finished",
		kafka.ErrInvalidConfig, text)
}

// Job is a record with its state in one queue. Its bytes belong to the caller.
type Job struct {
	// Record has only its topic, partition and offset if the job is finished and has left the log. Due is zero then.
	Record
	ID       string // "" if the job has no id
	State    JobState
	Attempts int // the number of attempts so far, including a running one
	// Due is when a scheduled or retrying job starts at the earliest. For any other job, it is when the job first became due: the
	// later of its timestamp and its NotBefore.
	Due       time.Time
	LastError string    // the error of its last failed attempt: valid UTF-8, at most 1024 bytes
	Ended     time.Time // when it died or was finished; zero if it is open

	Outcome JobOutcome // 0 if it is open
	// Result is the value that the handler passed to Delivery.Finish, and Started is when the last attempt began. They are set
	// only for a job from the history or from Wait, and only if they are known.
	Result  []byte
	Started time.Time
	// Suspended is set for a scheduled job that a signal or the end of its children can start before Due; see Suspend. Due is
	// zero if the suspension has no time limit.
	Suspended bool
	// HasNotes says that an open or dead job has notes, signals or children; see Jobs.Notes and Jobs.Timeline.
	HasNotes bool
	// IsUndo says that an open or dead job is an undo, or a descendant of one; see job.Undo.
	IsUndo bool `json:",omitzero"`
	// HasLaterSuccess says that the job is dead, and that a later job of its ID has succeeded; see Jobs.RunNow.
	HasLaterSuccess bool `json:",omitzero"`
	// ResultForgotten says that the job has succeeded, but that the queue remembers only its id. It may have had a Result.
	ResultForgotten bool `json:",omitzero"`
}

func newJob(j *query.Job) Job {
	status := &j.Status
	job := Job{
		ID: status.ID, Attempts: int(status.Attempts), LastError: status.Reason,
		Record: Record{Topic: j.Record.Topic, Partition: j.Record.Partition, Offset: status.Offset, LeaderEpoch: -1},
	}
	if j.Record.Batch != nil {
		job.Record = ownRecord(&j.Record)
		_, job.Headers = identity.CutOrigin(job.Headers, job.Offset)
		job.Due = time.UnixMilli(j.Due)
	}
	job.Suspended = status.Is(jobtable.Suspended)
	job.HasNotes = j.HasNotes
	job.IsUndo = j.IsUndo
	job.HasLaterSuccess = j.HasLaterSuccess
	if job.Suspended && j.Due == kafka.NoTimestamp {
		job.Due = time.Time{}
	}
	if j.Started != 0 {
		job.Started = time.UnixMilli(j.Started)
	}
	for state := JobReady; state <= JobFinished; state++ {
		if slices.Contains(jobStates[state].stored, status.State) {
			job.State = state
		}
	}
	switch job.State {
	case JobDead:
		job.Ended = time.UnixMilli(status.Time)
		job.Outcome = JobDied
	case JobFinished:
		job.Ended = time.UnixMilli(status.Time)
		job.Outcome = cmp.Or(JobOutcome(j.End.Outcome), JobAccepted)
		job.Result = bytes.Clone(j.End.Value)
		job.ResultForgotten = j.End.Outcome == jobtable.NoOutcome
	}
	return job
}

// JobFilter selects the jobs that match all its fields. A field with its zero value matches all.
type JobFilter struct {
	// States selects the jobs in any of these states. If it is empty, a finished job is selected only by its ID, or by Erase.
	States    []JobState
	ID        string
	Key       []byte
	Topic     string
	Partition *int32 // such as new(int32(3))
	Offset    *int64
	Error     string // a substring of Job.LastError
	// ErrorKind is Job.LastError with "*" in place of each word that is likely to differ from job to job: a word that contains "@", or
	// that has four or more characters and contains a digit.
	ErrorKind string
	// All must be set to call Cancel, CancelTree, RunNow, Reschedule or Erase with an otherwise empty filter. That keeps an ID that
	// is "" by mistake from changing every job.
	All bool
	// Kind is the value of HeaderKind. The queue has to read the record of each job that the other fields select.
	Kind string
	// IDPrefix selects the jobs whose ID begins with it. There is no index for that, so the queue looks at each job that the
	// other fields select.
	IDPrefix string

	places kafka.Places // see query.Filter
}

// PlacesOf returns the field of a filter that only the packages of this module may set.
func (*jobsInside) PlacesOf(f *JobFilter) *kafka.Places { return &f.places }

func (f *JobFilter) checkForChange() error {
	isEmpty := len(f.States) == 0 && f.ID == "" && f.Key == nil && f.Topic == "" && f.Partition == nil && f.Offset == nil &&
		f.Error == "" && f.ErrorKind == "" && f.Kind == "" && f.IDPrefix == ""
	if isEmpty && !f.All {
		return fmt.Errorf("%w: the JobFilter is empty; set All to change all jobs", kafka.ErrInvalidConfig)
	}
	return nil
}

func (f *JobFilter) toQueue() (query.Filter, error) {
	out := query.Filter{
		ID: f.ID, Key: f.Key, Topic: f.Topic, Partition: f.Partition, Offset: f.Offset, Error: f.Error,
		ErrorKind: f.ErrorKind, Kind: f.Kind, IDPrefix: f.IDPrefix, Places: f.places,
	}
	for _, state := range f.States {
		if !state.isValid() {
			return out, fmt.Errorf("%w: JobFilter.States has %v", kafka.ErrInvalidConfig, state)
		}
		out.States = append(out.States, jobStates[state].stored...)
	}
	return out, nil
}

// Jobs finds and changes the jobs of one queue, whether or not the queue is open. It is safe for concurrent use, also from a
// handler. A call first reads the records that the queue has not read yet, so it sees every job that was enqueued before the call. Jobs
// keep running meanwhile, so a long call may see different jobs at different moments.
//
// Errors of all methods: ErrUnknownGroup if no queue has ever been opened with the name; ErrInconsistentProtocol if the name
// belongs to a consumer group; ErrDiskFull if the disk is full and the call would have to read a long backlog first; ErrClosed;
// ctx's. The methods that change jobs also return ErrReadOnly and ErrOutcomeUnknown. After ErrOutcomeUnknown the change is in
// effect in this process, and is stored as soon as possible.
type Jobs struct {
	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	jobsPart
	queue        string
	hasNilClient bool // JobsOf has no error to return, so each call does
}

type jobsPart = hidden.Part[jobsInside]

// jobsInside is what the other packages of this module can reach of a Jobs.
type jobsInside struct {
	Backend jobsBackend // nil for a share group
}

// newJobs returns the Jobs of a queue. It has a backend only if a belongs to an engine, or to a cluster's client that uses keepers.
func newJobs(a Admin, queue string) *Jobs {
	j := &Jobs{queue: queue}
	if cluster, ok := a.(interface{ HasOpenedShareGroup(name string) bool }); !ok || !cluster.HasOpenedShareGroup(queue) {
		hidden.Of(j).Backend, _ = a.(jobsBackend)
	}
	return j
}

// Jobs returns the jobs of the queue with this QueueConfig.Group. JobsOf does so for any client.
func (e *Engine) Jobs(queue string) *Jobs { return newJobs(admin{e}, queue) }

var errNilClient = fmt.Errorf("%w: the client is nil", kafka.ErrInvalidConfig)

// JobsOf is like Engine.Jobs, but takes any client. If c has a method Jobs like the engine's, as a wrapper of a client may,
// JobsOf calls it. Otherwise it reaches the queue through c.Admin. On a cluster, open the queue first, or set
// cluster.Options.FullQueues. Otherwise the calls of the result return ErrUnsupported, as they do for a share group that c has opened.
// For a nil client they return ErrInvalidConfig.
func JobsOf(c Client, queue string) *Jobs {
	if usercode.IsNil(c) {
		return &Jobs{queue: queue, hasNilClient: true}
	}
	if client, ok := c.(interface{ Jobs(queue string) *Jobs }); ok {
		return client.Jobs(queue)
	}
	return newJobs(c.Admin(), queue)
}

func (j *Jobs) backend() jobsBackend { return hidden.Of(j).Backend }

// check returns an error unless there is a backend.
func (j *Jobs) check() error {
	if j.hasNilClient {
		return errNilClient
	}
	if j.backend() == nil {
		return fmt.Errorf("%w: the client cannot reach the jobs of queue %q; %s", kafka.ErrUnsupported, j.queue, kafka.NeedsKeeper)
	}
	return nil
}

// CheckedBackend returns the backend of j, or ErrUnsupported if there is none. Package job and the tools use it.
func (*jobsInside) CheckedBackend(j *Jobs) (jobsBackend, error) { return j.backend(), j.check() }

// Get returns the job with this id. If several jobs have had the id, it returns the first of these that exists:
//
//  1. the open job;
//  2. the job that was accepted within QueueConfig.DedupWindow;
//  3. the job that ended last, among those that are dead or in the history.
//
// Get never returns a replaced job. Errors: ErrUnknownJob.
func (j *Jobs) Get(ctx context.Context, id string) (Job, error) {
	if err := j.check(); err != nil {
		return Job{}, err
	}
	return j.backend().GetJob(usercode.OrBackground(ctx), j.queue, id)
}

// List yields the selected jobs, sorted by topic, partition and offset. Jobs from the history come last, the newest first.
// Without a history, each partition's finished jobs come after its other jobs. List yields an error for what it cannot read, and
// continues. Its memory use does not grow with the number of jobs.
//
// If the queue is closed or behind, List can show a job that has been replaced, but only if more than 500 000 unread records come
// before the replacement.
func (j *Jobs) List(ctx context.Context, f JobFilter) iter.Seq2[Job, error] {
	if err := j.check(); err != nil {
		return func(yield func(Job, error) bool) { yield(Job{}, err) }
	}
	return j.backend().ListJobs(usercode.OrBackground(ctx), j.queue, f)
}

// Cancel durably finishes the selected jobs, and returns their number, even with an error. It also finishes dead jobs, so use it
// to dismiss them. A cancelled job's id is free at once. Its children keep running, and its undos run; see job.Undo. Cancel skips
// undos and their descendants, unless the filter has a Kind, an Offset, or the error of a held undo. So it is safe to repeat.
//
// If a selected job is in work, its handler's context ends with the cause ErrJobCancelled, and what the handler returns is
// ignored. Until the handler returns, the job keeps its slot (see QueueConfig.PerKey), and may be listed and counted as in work.
// If the job enqueues its next round during the call, that round is cancelled too.
//
// Errors: ErrInvalidConfig for an empty filter without All.
func (j *Jobs) Cancel(ctx context.Context, f JobFilter) (int, error) {
	return j.change(ctx, backend.Cancel, f, time.Time{})
}

// CancelTree is like Cancel, but also cancels the open and dead descendants of the selected jobs. The descendants are a job's
// children, the next rounds of those children, and their descendants in turn. Other records from Finish and Save are not
// descendants. Once the call has returned, no descendant starts, even after a crash.
//
// The returned number includes the descendants, but may miss one that was just calling Finish or Save.
func (j *Jobs) CancelTree(ctx context.Context, f JobFilter) (int, error) {
	return j.change(ctx, backend.CancelTree, f, time.Time{})
}

// RunNow durably makes the selected jobs run without further delay, if they are scheduled, retrying or dead. It returns their
// number, even with an error. QueueConfig.PerKey still applies. A dead job starts again with attempt 1, after any of its children that
// run again too.
//
// A dead job frees its id, so the id may have a later job. RunNow then treats the dead job as follows:
//
//   - It stays dead if the later job has succeeded, unless the filter has its Offset. It also does while another kind has the id.
//   - It is finished as replaced if the call also selects the later job, or if the later job has the header Replace.
//   - It is finished as a duplicate if another job blocks the id.
//
// These jobs are logged, and are not in the returned number. If such a job is finished, its undos are late; see job.Undo. RunNow skips a
// held undo, unless the filter has an Offset, an ErrorKind, or the Error "late undo is held".
//
// If the filter's Error or ErrorKind contains the text of job.ErrNewStep or job.ErrRenamedField, the jobs run without that check.
//
// Errors: ErrInvalidConfig for an empty filter without All.
func (j *Jobs) RunNow(ctx context.Context, f JobFilter) (int, error) {
	return j.change(ctx, backend.RunNow, f, time.Time{})
}

// Reschedule durably gives a new due time to the selected jobs that are ready, scheduled, held or retrying, and returns their
// number, even with an error. A crash during the call loses no job. A job that has had an attempt keeps its slot (see
// QueueConfig.PerKey). Errors: ErrInvalidConfig for an empty filter without All.
func (j *Jobs) Reschedule(ctx context.Context, f JobFilter, at time.Time) (int, error) {
	return j.change(ctx, backend.Reschedule, f, at)
}

func (j *Jobs) change(ctx context.Context, change backend.Change, f JobFilter, at time.Time) (int, error) {
	if err := cmp.Or(f.checkForChange(), j.check()); err != nil {
		return 0, err
	}
	return j.backend().ChangeJobs(usercode.OrBackground(ctx), j.queue, change, f, at)
}

// Pause durably keeps the queue from starting jobs until Resume is called, even across restarts. Jobs in work finish.
func (j *Jobs) Pause(ctx context.Context) error { return j.setPaused(ctx, true) }

// Resume ends a Pause, durably.
func (j *Jobs) Resume(ctx context.Context) error { return j.setPaused(ctx, false) }

func (j *Jobs) setPaused(ctx context.Context, paused bool) error {
	if err := j.check(); err != nil {
		return err
	}
	return j.backend().PauseJobs(usercode.OrBackground(ctx), j.queue, paused)
}
