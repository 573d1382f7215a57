package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// The operations on the jobs of a queue. An operation that changes jobs sends its result even if it then returns an error. The plans
// only say which jobs would change.
var (
	ListJobs           = defineOnJobs("queues.jobs", ReadAll, listJobs)
	ListHistory        = defineOnJobs("queues.history", ReadAll, listHistory)
	CancelJobs         = defineOnJobs("queues.cancel", Write, cancellation.execute)
	PlanCancelJobs     = defineOnJobs("queues.plan_cancel", ReadAll, cancellation.plan)
	EraseJobs          = defineOnJobs("queues.erase", Write, erasure.execute)
	PlanEraseJobs      = defineOnJobs("queues.plan_erase", ReadAll, erasure.plan)
	RunJobsNow         = defineOnJobs("queues.run_now", Write, runNowChange.execute)
	PlanRunJobsNow     = defineOnJobs("queues.plan_run_now", ReadAll, runNowChange.plan)
	RescheduleJobs     = defineOnJobs("queues.reschedule", Write, rescheduling.execute)
	PlanRescheduleJobs = defineOnJobs("queues.plan_reschedule", ReadAll, rescheduling.plan)
	PauseQueue         = defineOnJobs("queues.pause", Write, pauseQueue)
)

// JobRequest selects jobs of a queue; see stream.JobFilter.
type JobRequest struct {
	Group     Text              `json:"group"`
	States    []stream.JobState `json:"states,omitzero"`
	ID        Text              `json:"id,omitzero"`
	Key       []byte            `json:"key,omitzero"`
	Topic     string            `json:"topic,omitzero"`
	Partition *int32            `json:"partition,omitzero"`
	Offset    *int64            `json:"offset,omitzero"`
	Error     Text              `json:"error,omitzero"`
	ErrorKind Text              `json:"error_kind,omitzero"`
	Kind      Text              `json:"kind,omitzero"`
	All       bool              `json:"all,omitzero"`
	// Places, unless it is nil, leaves out all other jobs. With the Places of a plan, a change hits only jobs that the plan has counted.
	Places kafka.Places `json:"places,omitzero"`
	// Itemizes asks a plan for its Places and ByState.
	Itemizes bool `json:"itemizes,omitzero"`
	// Limit is the most jobs that ListJobs sends; nil: all.
	Limit *int64 `json:"limit,omitzero"`
	// Due is the time for RescheduleJobs, in ms since 1970.
	Due int64 `json:"due,omitzero"`
}

func (req JobRequest) filter() stream.JobFilter {
	filter := stream.JobFilter{
		States: req.States, ID: string(req.ID), Key: req.Key, Topic: req.Topic, Partition: req.Partition,
		Offset: req.Offset, Error: string(req.Error), ErrorKind: string(req.ErrorKind), Kind: string(req.Kind),
		All: req.All,
	}
	*internals.PlacesOf(&filter) = req.Places
	return filter
}

// jobs returns the queue's jobs. It refuses a topic that the queue does not read, since that would look like a topic without jobs.
func (req JobRequest) jobs(ctx context.Context, b backendClient) (*stream.Jobs, error) {
	info, err := b.PeekQueue(ctx, string(req.Group))
	if err == nil && req.Topic != "" && !slices.Contains(info.Topics, req.Topic) {
		err = notItsTopic(string(req.Group), req.Topic)
	}
	return b.jobs(req.Group), err
}

func notItsTopic(queue, topic string) error {
	text := fmt.Sprintf("queue %s does not read the topic %s", kafka.Printable(queue), kafka.Printable(topic))
	return foreignTopicError(text)
}

// foreignTopicError says that a queue does not read a topic. It matches stream.ErrUnknownTopic, but has its own text, since the topic
// may well exist.
type foreignTopicError string

func (e foreignTopicError) Error() string { return string(e) }
func (e foreignTopicError) Unwrap() error { return stream.ErrUnknownTopic }

// Job is a record with its state in a queue; see stream.Job. Times are in ms since 1970.
type Job struct {
	Topic     string          `json:"topic"`
	Record    Record          `json:"record"`
	ID        Text            `json:"id,omitzero"`
	State     stream.JobState `json:"state"`
	Attempts  int             `json:"attempts"`
	Due       *int64          `json:"due,omitzero"`
	Ended     *int64          `json:"ended,omitzero"`
	LastError string          `json:"last_error,omitzero"`

	Outcome   stream.JobOutcome `json:"outcome,omitzero"`
	Started   *int64            `json:"started,omitzero"`
	Result    []byte            `json:"result,omitzero"`
	Suspended bool              `json:"suspended,omitzero"`
}

// IgnoresRunNow reports whether the job is a suspended workflow: it sleeps, or waits for a signal, a message or its children. RunNow
// only makes such a job replay its steps and suspend again.
func (j *Job) IgnoresRunNow() bool { return j.Suspended && j.Kind() != nil }

// NotAfter returns the job's deadline in ms since 1970, or nil.
func (j *Job) NotAfter() *int64 {
	deadline, err := kafka.ParseDue(string(j.Record.Header(stream.HeaderDeadline)), j.Record.Timestamp)
	if err != nil {
		return nil
	}
	return &deadline
}

// isDeadBeyondDeadline reports whether the job is dead, and its deadline has passed at a time in ms since 1970.
func (j *Job) isDeadBeyondDeadline(now int64) bool {
	deadline := j.NotAfter()
	return j.State == stream.JobDead && deadline != nil && *deadline <= now
}

// Kind returns the job's kind, or nil.
func (j *Job) Kind() []byte {
	if kind := j.Record.Header(stream.HeaderKind); len(kind) > 0 {
		return kind
	}
	return nil
}

// RunMillis returns the time from the start of the last attempt to the job's end, if both are known.
func (j *Job) RunMillis() (_ int64, ok bool) {
	if j.Started == nil || j.Ended == nil {
		return 0, false
	}
	return max(*j.Ended-*j.Started, 0), true // the wall clock may have stepped back
}

func jobOf(j *stream.Job) Job {
	return Job{
		Topic: j.Topic, Record: RecordOf(&j.Record), ID: Text(j.ID), State: j.State, Attempts: j.Attempts,
		Due: optionalMillis(j.Due), Ended: optionalMillis(j.Ended), LastError: j.LastError,
		Outcome: j.Outcome, Started: optionalMillis(j.Started), Result: j.Result, Suspended: j.Suspended,
	}
}

func listJobs(ctx context.Context, b backendClient, req JobRequest, out Out[Job]) error {
	jobs, err := req.jobs(ctx, b)
	if err != nil {
		return err
	}
	var failed failures
	var sent int64
	for j, err := range jobs.List(ctx, req.filter()) {
		if err != nil {
			failed.add(err)
			continue
		}
		if req.Limit != nil && sent >= *req.Limit {
			out.Notef("more jobs follow")
			break
		}
		sent++
		if err := out.Send(jobOf(&j)); err != nil {
			return err
		}
	}
	return failed.err()
}

// listHistory sends the finished jobs of a queue. It refuses a queue without a history, since that would look like an idle queue.
func listHistory(ctx context.Context, b backendClient, req JobRequest, out Out[Job]) error {
	info, err := b.PeekQueue(ctx, string(req.Group))
	if err != nil {
		return err
	}
	if info.KeepFinished == 0 {
		return fmt.Errorf("queue %s keeps no history; open it with QueueConfig.KeepFinished", kafka.Printable(string(req.Group)))
	}
	req.States = []stream.JobState{stream.JobFinished}
	return listJobs(ctx, b, req, out)
}

// JobsChanged is the result of CancelJobs, EraseJobs, RunJobsNow, RescheduleJobs and their plans.
type JobsChanged struct {
	Group    Text `json:"group"`
	Jobs     int  `json:"jobs"` // that have changed, or would
	Executed bool `json:"executed"`
	// StillWaiting counts the jobs of RunJobsNow that stay suspended; see Job.IgnoresRunNow.
	StillWaiting int `json:"still_waiting,omitzero"`
	// Repeats counts the dead jobs that RunJobsNow leaves out, since a later job of their id has succeeded.
	Repeats int `json:"repeats,omitzero"`
	// MayRunUndos says that the request selects dead workflows with ids, in a queue whose jobs have undos.
	MayRunUndos bool `json:"may_run_undos,omitzero"`
	// HeldUndos counts the held undos that RunJobsNow leaves out.
	HeldUndos int `json:"held_undos,omitzero"`
	// OpenUndos counts the undos, open or dead, that CancelJobs leaves out.
	OpenUndos int `json:"open_undos,omitzero"`
	// Warnings are sentences on what a repair of one of these jobs would warn of. They are sent as notes too, and contain no job ids.
	Warnings []string `json:"warnings,omitzero"`

	// These are set with JobRequest.Itemizes. They have the jobs on which the change has a lasting effect.
	Places  kafka.Places            `json:"places,omitzero"`
	ByState map[stream.JobState]int `json:"by_state,omitzero"`
}

// jobChange is something that can be done to jobs.
type jobChange struct {
	states []stream.JobState // of the jobs that it changes
	apply  func(context.Context, *stream.Jobs, JobRequest) (int, error)
	note   string // a format for the queue's name and the jobs
	// isIgnoredBy reports whether the change has no lasting effect on a job, although it counts the job. It may be nil.
	isIgnoredBy func(*Job) bool
	revives     bool // it brings dead jobs back
	cancels     bool
}

var (
	cancellation = jobChange{
		states: []stream.JobState{
			stream.JobReady, stream.JobScheduled, stream.JobHeld, stream.JobInWork, stream.JobRetrying, stream.JobDead,
		},
		apply: func(ctx context.Context, jobs *stream.Jobs, req JobRequest) (int, error) {
			return jobs.Cancel(ctx, req.filter())
		},
		note:    "queue %s loses %s",
		cancels: true,
	}
	erasure = jobChange{
		states: []stream.JobState{stream.JobDead, stream.JobFinished},
		apply: func(ctx context.Context, jobs *stream.Jobs, req JobRequest) (int, error) {
			return jobs.Erase(ctx, req.filter())
		},
		note: "queue %s has %s to erase",
	}
	runNowChange = jobChange{
		states: []stream.JobState{stream.JobScheduled, stream.JobRetrying, stream.JobDead},
		apply: func(ctx context.Context, jobs *stream.Jobs, req JobRequest) (int, error) {
			return jobs.RunNow(ctx, req.filter())
		},
		note:        "queue %s ends the wait of %s",
		isIgnoredBy: (*Job).IgnoresRunNow,
		revives:     true,
	}
	rescheduling = jobChange{
		states: []stream.JobState{stream.JobReady, stream.JobScheduled, stream.JobHeld, stream.JobRetrying},
		apply: func(ctx context.Context, jobs *stream.Jobs, req JobRequest) (int, error) {
			return jobs.Reschedule(ctx, req.filter(), time.UnixMilli(req.Due))
		},
		note: "queue %s moves %s",
	}
)

// survey sends notes on how many of the selected jobs would change, by state, and returns the totals.
func (c jobChange) survey(ctx context.Context, b backendClient, jobs *stream.Jobs, req JobRequest, o Observer) (JobsChanged, error) {
	sums := JobsChanged{Group: req.Group}
	f := req.filter()
	f.States = slices.DeleteFunc(slices.Clone(c.states), func(state stream.JobState) bool {
		return len(req.States) > 0 && !slices.Contains(req.States, state)
	})
	if len(f.States) == 0 {
		return sums, nil
	}

	var failed failures
	byState := map[stream.JobState]int{}
	mayGiveWay := false
	var risks changeRisks
	if req.Itemizes {
		sums.Places = kafka.Places{}
		sums.ByState = byState
	}
	for job, err := range jobs.List(ctx, f) {
		if err != nil {
			failed.add(err)
			continue
		}
		if c.revives && staysHeld(&job, &f) {
			sums.HeldUndos++
			continue
		}
		if c.revives && staysDead(&job, &f) {
			sums.Repeats++
			continue
		}
		if c.revives && job.HasLaterSuccess {
			o.Notef("a later job with the id %s has succeeded, so its work is done twice", quoted(Text(job.ID)))
		}
		if c.cancels && isSparedUndo(&job, &f) {
			sums.OpenUndos++
			continue
		}
		if c.isIgnoredBy != nil && c.isIgnoredBy(new(jobOf(&job))) {
			sums.StillWaiting++
		} else {
			byState[job.State]++
			if req.Itemizes {
				sums.Places.Add(placeOf(&job).TopicPartition, job.Offset)
			}
		}
		risks.add(c, &job, &f, b.now())
		mayGiveWay = mayGiveWay || (job.State == stream.JobDead && job.ID != "" && job.HasNotes)
		sums.Jobs++
		o.Progress(Progress{What: "jobs", Done: int64(sums.Jobs)})
	}
	var counts []string
	for _, state := range f.States {
		if byState[state] > 0 {
			counts = append(counts, count(byState[state], state.String()+" job"))
		}
	}
	if len(counts) > 0 && ctx.Err() == nil {
		o.Notef(c.note, kafka.Printable(string(req.Group)), english.WordSeries(counts, "and"))
	}
	sums.Warnings = risks.warnings(ctx, b, req.Group)
	for _, warning := range sums.Warnings {
		o.Notef("%s", warning)
	}
	if sums.Repeats > 0 {
		o.Notef("this leaves out %s whose work a later job of the same id has done; cancel such a job, or select it by its offset",
			count(sums.Repeats, "dead job"))
	}
	if sums.HeldUndos > 0 {
		o.Notef("this leaves out %s; select such a job by its offset or its error", count(sums.HeldUndos, "held undo"))
	}
	if sums.OpenUndos > 0 {
		o.Notef("this leaves out %s; select such a job by its offset or its kind", count(sums.OpenUndos, "undo"))
	}
	sums.MayRunUndos = c.revives && mayGiveWay && ctx.Err() == nil && holdsUndos(ctx, b, req.Group)
	if sums.MayRunUndos {
		o.Notef("a dead job that gives way to a later job of its id is finished instead, and its undos may run")
	}
	return sums, failed.err()
}

func (c jobChange) plan(ctx context.Context, b backendClient, req JobRequest, out Out[JobsChanged]) error {
	jobs, err := req.jobs(ctx, b)
	if err != nil {
		return err
	}
	sums, err := c.survey(ctx, b, jobs, req, out)
	if err != nil {
		return err
	}
	return out.Send(sums)
}

func (c jobChange) execute(ctx context.Context, b backendClient, req JobRequest, out Out[JobsChanged]) error {
	jobs, err := req.jobs(ctx, b)
	if err != nil {
		return err
	}
	sums, _ := c.survey(ctx, b, jobs, req, out) // a job whose record cannot be read may still be changed
	n, err := c.apply(ctx, jobs, req)
	if err != nil && n == 0 {
		return err
	}
	sums.Jobs = n
	sums.Executed = true
	sums.StillWaiting = min(sums.StillWaiting, n)
	return errors.Join(err, out.Send(sums))
}

// QueuePause is the request of PauseQueue, and its result.
type QueuePause struct {
	Group  Text `json:"group"`
	Paused bool `json:"paused"` // false resumes
}

func pauseQueue(ctx context.Context, b backendClient, req QueuePause, out Out[QueuePause]) error {
	if err := b.PauseJobs(ctx, string(req.Group), req.Paused); err != nil {
		return err
	}
	return out.Send(req)
}
