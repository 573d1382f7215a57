package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/stream"
)

// The operations on the jobs of a queue. CancelJobs and RunJobsNow send their result also before an error. The plans
// only say which jobs would change.
var (
	ListJobs       = define("queues.jobs", ReadAll, listJobs)
	CancelJobs     = define("queues.cancel", Write, cancellation.execute)
	PlanCancelJobs = define("queues.plan_cancel", ReadAll, cancellation.plan)
	RunJobsNow     = define("queues.run_now", Write, hastening.execute)
	PlanRunJobsNow = define("queues.plan_run_now", ReadAll, hastening.plan)
	PauseQueue     = define("queues.pause", Write, pauseQueue)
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
	All       bool              `json:"all,omitzero"`
	// Limit is the most jobs that ListJobs sends; nil: all.
	Limit *int64 `json:"limit,omitzero"`
}

func (req JobRequest) filter() stream.JobFilter {
	return stream.JobFilter{
		States: req.States, ID: string(req.ID), Key: req.Key, Topic: req.Topic, Partition: req.Partition,
		Offset: req.Offset, Error: string(req.Error), ErrorKind: string(req.ErrorKind), All: req.All,
	}
}

// jobs returns the queue's jobs. It refuses a topic that the queue does not have, which would look like one without jobs.
func (req JobRequest) jobs(e *stream.Engine) (*stream.Jobs, error) {
	name := string(req.Group)
	q, err := internals.Broker(e).QueueAdmin.Queue(name)
	if err != nil || req.Topic == "" {
		return e.Jobs(name), err
	}
	d, err := q.Stats(queue.FromLogs)
	if err == nil && !slices.Contains(d.Settings.Topics, req.Topic) {
		err = notItsTopic(name, req.Topic)
	}
	return e.Jobs(name), err
}

func notItsTopic(queue, topic string) error {
	text := fmt.Sprintf("queue %s does not read the topic %s", kafka.Printable(queue), kafka.Printable(topic))
	return foreignTopicError(text)
}

// foreignTopicError matches stream.ErrUnknownTopic, but lacks its words: the topic may well exist.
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
}

func jobOf(j *stream.Job) Job {
	return Job{
		Topic: j.Topic, Record: recordOf(&j.Record), ID: Text(j.ID), State: j.State, Attempts: j.Attempts,
		Due: optionalMillis(j.Due), Ended: optionalMillis(j.Ended), LastError: j.LastError,
	}
}

func listJobs(ctx context.Context, e *stream.Engine, req JobRequest, out Out[Job]) error {
	jobs, err := req.jobs(e)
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

// JobsChanged is the result of CancelJobs, RunJobsNow and their plans.
type JobsChanged struct {
	Group    Text `json:"group"`
	Jobs     int  `json:"jobs"` // that have changed, or would
	Executed bool `json:"executed"`
}

// jobChange is something that can be done to jobs.
type jobChange struct {
	states []stream.JobState // of the jobs that it changes
	apply  func(*stream.Jobs, context.Context, stream.JobFilter) (int, error)
	note   string // a format for the queue's name and the jobs
}

var (
	cancellation = jobChange{
		states: []stream.JobState{
			stream.JobReady, stream.JobScheduled, stream.JobHeld, stream.JobInWork, stream.JobRetrying, stream.JobDead,
		},
		apply: (*stream.Jobs).Cancel,
		note:  "queue %s loses %s",
	}
	hastening = jobChange{
		states: []stream.JobState{stream.JobScheduled, stream.JobRetrying, stream.JobDead},
		apply:  (*stream.Jobs).RunNow,
		note:   "queue %s ends the wait of %s",
	}
)

// survey says how many of the selected jobs change, by state, and returns their sum.
func (c jobChange) survey(ctx context.Context, jobs *stream.Jobs, req JobRequest, o Observer) (sum int, _ error) {
	f := req.filter()
	f.States = slices.DeleteFunc(slices.Clone(c.states), func(state stream.JobState) bool {
		return len(req.States) > 0 && !slices.Contains(req.States, state)
	})
	if len(f.States) == 0 {
		return 0, nil
	}

	var failed failures
	byState := map[stream.JobState]int{}
	for job, err := range jobs.List(ctx, f) {
		failed.add(err)
		if err == nil {
			byState[job.State]++
			sum++
			o.Progress(Progress{What: "jobs", Done: int64(sum)})
		}
	}
	var counts []string
	for _, state := range f.States {
		if byState[state] > 0 {
			counts = append(counts, count(byState[state], state.String()+" job"))
		}
	}
	if sum > 0 && ctx.Err() == nil {
		o.Notef(c.note, kafka.Printable(string(req.Group)), english.WordSeries(counts, "and"))
	}
	return sum, failed.err()
}

func (c jobChange) plan(ctx context.Context, e *stream.Engine, req JobRequest, out Out[JobsChanged]) error {
	jobs, err := req.jobs(e)
	if err != nil {
		return err
	}
	n, err := c.survey(ctx, jobs, req, out)
	if err != nil {
		return err
	}
	return out.Send(JobsChanged{Group: req.Group, Jobs: n})
}

func (c jobChange) execute(ctx context.Context, e *stream.Engine, req JobRequest, out Out[JobsChanged]) error {
	jobs, err := req.jobs(e)
	if err != nil {
		return err
	}
	_, _ = c.survey(ctx, jobs, req, out) // a job whose record cannot be read may still be changed
	n, err := c.apply(jobs, ctx, req.filter())
	if err != nil && n == 0 {
		return err
	}
	return errors.Join(err, out.Send(JobsChanged{Group: req.Group, Jobs: n, Executed: true}))
}

// QueuePause is the request of PauseQueue, and its result.
type QueuePause struct {
	Group  Text `json:"group"`
	Paused bool `json:"paused"` // false resumes
}

func pauseQueue(ctx context.Context, e *stream.Engine, req QueuePause, out Out[QueuePause]) error {
	jobs := e.Jobs(string(req.Group))
	change := jobs.Resume
	if req.Paused {
		change = jobs.Pause
	}
	if err := change(ctx); err != nil {
		return err
	}
	return out.Send(req)
}
