package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// An operation on one job reads at most maxRelatives other jobs, for at most relativesTime. Its answer about a larger tree is incomplete.
const (
	maxRelatives  = 256
	relativesTime = 3 * time.Second
)

// Event is an entry of a job's timeline. Times are in ms since 1970, and 0 if there is none.
type Event struct {
	Kind    string  `json:"kind"`
	Name    Text    `json:"name,omitzero"`
	Outcome string  `json:"outcome,omitzero"`
	Time    int64   `json:"time_ms,omitzero"`
	End     int64   `json:"end_ms,omitzero"`
	Until   int64   `json:"until_ms,omitzero"`
	Count   int     `json:"count,omitzero"`
	Worker  Text    `json:"worker,omitzero"`
	Error   Text    `json:"error,omitzero"`
	Value   Text    `json:"value,omitzero"`
	Box     Text    `json:"box,omitzero"`
	Message int64   `json:"message,omitzero"`
	Job     *JobRef `json:"job,omitzero"`
}

// IsValueCut reports whether the event may have only the beginning of its value.
func (e *Event) IsValueCut() bool { return len(e.Value) >= timeline.MaxValue }

func eventOf(e *timeline.Entry) Event {
	event := Event{
		Kind: e.Kind, Name: Text(e.Name), Outcome: e.Outcome, Time: e.Time, End: e.End, Until: e.Until, Count: int(e.Count),
		Worker: Text(e.Worker), Error: Text(e.Error), Value: Text(e.Value), Box: Text(e.Box), Message: e.Message,
	}
	if e.At.Topic != "" {
		event.Job = &JobRef{Topic: e.At.Topic, Partition: e.At.Partition, Offset: e.At.Offset}
	}
	return event
}

// JobRef points to another job of the same queue.
type JobRef struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	// These are set if the job has been read.
	ID   Text `json:"job_id,omitzero"`
	Kind Text `json:"job_kind,omitzero"`
}

// Place returns the job's topic, partition and offset as text. That names a job without an id.
func (r *JobRef) Place() string { return fmt.Sprintf("%s-%d at %d", r.Topic, r.Partition, r.Offset) }

func (r *JobRef) place() ledger.Place { return placeAt(r.Topic, r.Partition, r.Offset) }

// Ref returns a reference to the job.
func (j *Job) Ref() *JobRef {
	return &JobRef{Topic: j.Topic, Partition: j.Record.Partition, Offset: j.Record.Offset, ID: j.ID, Kind: Text(j.Kind())}
}

// tracedJob is a job with its timeline.
type tracedJob struct {
	Job
	events []Event
}

// RoundStart returns the index at which the present round of a job begins in its timeline. The job no longer has the calls of earlier
// rounds.
func RoundStart(events []Event) int {
	for i := range slices.Backward(events) {
		if events[i].Outcome == jobtable.OutcomeContinued {
			return i
		}
	}
	return 0
}

// presentRound returns the events of the job's present round. They end with the events of its children and undos.
func (j *tracedJob) presentRound() []Event { return j.events[RoundStart(j.events):] }

// eventsOf returns the events of a kind that have one of the outcomes, or all events of the kind if no outcome is given. It leaves out
// earlier rounds.
func (j *tracedJob) eventsOf(kind string, outcomes ...string) (events []*Event) {
	all := j.presentRound()
	if kind == jobtable.EventParent { // it comes first
		all = j.events
	}
	for i := range all {
		e := &all[i]
		if e.Kind == kind && (len(outcomes) == 0 || slices.Contains(outcomes, e.Outcome)) {
			events = append(events, e)
		}
	}
	return events
}

// last returns the last event that eventsOf would return, or nil.
func (j *tracedJob) last(kind string, outcomes ...string) *Event {
	events := j.eventsOf(kind, outcomes...)
	if len(events) == 0 {
		return nil
	}
	return events[len(events)-1]
}

// leftOut counts the events of a kind that the timeline does not list.
func (j *tracedJob) leftOut(kind string) (n int) {
	for _, gap := range j.eventsOf(jobtable.EventGap) {
		if gap.Name == Text(kind) {
			n += gap.Count
		}
	}
	return n
}

// relatives reads the jobs that are related to one job, such as its parent, children and undos. It reads each of them once.
type relatives struct {
	backendClient
	queue Text
	info  stream.QueueInfo

	known        map[ledger.Place]*tracedJob // nil: it could not be read
	isFailing    map[ledger.Place]bool       // the children in which the summary has found a failure
	isIncomplete bool                        // a limit or an error has kept a job from being read
}

// trace reads one job with its timeline, and also returns a reader for the job's relatives.
func trace(ctx context.Context, b backendClient, req OneJob) (*tracedJob, *relatives, error) {
	info, err := b.PeekQueue(ctx, string(req.Group))
	if err != nil {
		return nil, nil, err
	}
	r := &relatives{backendClient: b, queue: req.Group, info: info, known: map[ledger.Place]*tracedJob{}, isFailing: map[ledger.Place]bool{}}
	job, err := r.read(ctx, req)
	return job, r, err
}

func (r *relatives) read(ctx context.Context, req OneJob) (*tracedJob, error) {
	found, err := req.find(ctx, r.backendClient, &r.info)
	if err != nil {
		return nil, err
	}
	job := &tracedJob{Job: jobOf(&found)}
	entries, err := r.JobTimeline(ctx, string(r.queue), placeOf(&found), found.ID)
	for i := range entries {
		job.events = append(job.events, eventOf(&entries[i]))
	}
	if errors.Is(err, stream.ErrUnknownJob) { // it has just ended, and the queue has no history
		err = nil
	}
	return job, err
}

// get returns a related job without its values, or nil if the job cannot be read. ref may be nil.
func (r *relatives) get(ctx context.Context, ref *JobRef) *tracedJob {
	if ref == nil {
		return nil
	}
	if job, isKnown := r.known[ref.place()]; isKnown {
		return job
	}
	if len(r.known) >= maxRelatives || ctx.Err() != nil {
		r.isIncomplete = true
		return nil
	}

	job, err := r.read(ctx, OneJob{Group: r.queue, Topic: ref.Topic, Partition: ref.Partition, Offset: ref.Offset})
	if err != nil {
		r.isIncomplete = r.isIncomplete || !errors.Is(err, stream.ErrUnknownJob)
		r.known[ref.place()] = nil
		return nil
	}
	job.dropValues()
	r.known[ref.place()] = job
	return job
}

// dropValues removes the job's value, its result and the values of its events, so that a tree of large jobs does not fill the
// program's memory.
func (j *tracedJob) dropValues() {
	j.Record.Value = nil
	j.Result = nil
	for i := range j.events {
		j.events[i].Value = ""
	}
}

// refTo returns the job that an event points to, with its id if it has been read. It returns nil if the queue has forgotten the job.
func (r *relatives) refTo(e *Event) *JobRef {
	if e.Job == nil {
		return nil
	}
	job, wasTried := r.known[e.Job.place()]
	isOpenOrDead := e.Outcome == jobtable.OutcomeWaiting || e.Outcome == jobtable.OutcomeDead
	isInHistory := r.info.KeepFinished > 0 && e.Outcome != jobtable.OutcomeDropped
	switch {
	case job != nil:
		return job.Ref()
	case !wasTried && (isOpenOrDead || isInHistory):
		return e.Job
	}
	return nil
}
