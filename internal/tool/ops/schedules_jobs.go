package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// The operations on one recurring job. A run that is not possible, or that its queue would drop, is stream.ErrInvalidConfig.
var (
	ShowSchedule    = defineOnBackend("schedules.show", ReadAll, showSchedule)
	RunSchedule     = defineOnBackend("schedules.run_now", Write, runSchedule)
	PlanRunSchedule = defineOnBackend("schedules.plan_run_now", ReadAll, planRunSchedule)
)

// OneSchedule names a recurring job. Scheduler may be empty if the job belongs to cron.Run, or if only one job has this name.
type OneSchedule struct {
	Name      Text   `json:"name"`
	Scheduler string `json:"scheduler,omitzero"`
}

// ScheduleDetails is a recurring job with the jobs of its last ticks, the newest first.
type ScheduleDetails struct {
	Schedule
	Jobs []FoundJob `json:"jobs,omitzero"`
}

// ScheduleRun is the result of RunSchedule and PlanRunSchedule.
type ScheduleRun struct {
	OneSchedule
	Effects  []string `json:"effects"` // sentences
	Executed bool     `json:"executed"`
}

const (
	lastTicks = 10
	// tickSearchTime limits each search for the jobs of ticks. The search goes by key, and jobs have no index by key.
	tickSearchTime = 2 * time.Second
	// tickHeader is the header that cron.Tick reads.
	tickHeader = "runnel.tick"
)

// recurring is a recurring job with what the queues know of it.
type recurring struct {
	cron.Status
	queues map[string]stream.QueueInfo // those of its topic
	jobs   []FoundJob
}

func (req OneSchedule) find(ctx context.Context, b backendClient) (cron.Status, error) {
	var named []cron.Status
	var unreadable error
	for status, err := range cron.List(ctx, b.client) {
		switch {
		case err != nil:
			unreadable = err
		case status.Name != string(req.Name):
		case status.Scheduler == req.Scheduler:
			return status, nil
		case req.Scheduler == "":
			named = append(named, status)
		}
	}
	switch {
	case len(named) > 1:
		return cron.Status{}, refusal("%d schedulers have a job %s; name one", len(named), quoted(req.Name))
	case len(named) == 1 && unreadable == nil:
		return named[0], nil
	}
	return cron.Status{}, cmp.Or(unreadable, fmt.Errorf("%w: there is no recurring job %s", stream.ErrUnknownJob, quoted(req.Name)))
}

func (req OneSchedule) read(ctx context.Context, b backendClient, o Observer) (*recurring, error) {
	status, err := req.find(ctx, b)
	if err != nil {
		return nil, err
	}
	names, err := b.queuesWithJobs(ctx, o)
	if err != nil {
		return nil, err
	}
	r := &recurring{Status: status, queues: map[string]stream.QueueInfo{}}
	for _, name := range names {
		info, err := b.PeekQueue(ctx, name)
		if err == nil && slices.Contains(info.Topics, r.Topic) {
			r.queues[name] = info
			err = errors.Join(r.addJobs(ctx, b, name, unfinishedStates), r.addJobs(ctx, b, name, []stream.JobState{stream.JobFinished}))
		}
		switch {
		case errors.Is(err, context.DeadlineExceeded):
			o.Notef("queue %s has too many jobs to search them all, so some ticks may be missing", kafka.Printable(name))
		case err != nil:
			o.Notef("queue %s: %v", kafka.Printable(name), err)
		}
	}
	return r, ctx.Err()
}

func (r *recurring) key() []byte {
	if r.Key == nil {
		return []byte(r.Name)
	}
	return r.Key
}

// hasSent reports whether a job with the schedule's key is one of its ticks. Several schedules may have been given the same key.
func (r *recurring) hasSent(job *stream.Job) bool {
	_, isTick := cron.Tick(job.Record)
	hasOtherValue := slices.ContainsFunc(job.Headers, func(h stream.Header) bool { return h.Key == records.HeaderRound })
	return isTick && (r.Key == nil || r.isIDOfTick(job.ID) || hasOtherValue || exactjson.IsSame(job.Value, r.Value))
}

// isIDOfTick reports whether SkipIfOpen has given the id to a tick of this schedule.
func (r *recurring) isIDOfTick(id string) bool {
	return strings.HasPrefix(id, "cron/"+r.Scheduler+"/"+r.Name+"@")
}

// addJobs looks for the jobs of ticks in one queue, and keeps the newest.
func (r *recurring) addJobs(ctx context.Context, b backendClient, queue string, states []stream.JobState) error {
	ctx, cancel := context.WithTimeout(ctx, tickSearchTime)
	defer cancel()
	finished := 0
	for job, err := range b.ListJobs(ctx, queue, stream.JobFilter{States: states, Topic: r.Topic, Key: r.key()}) {
		if err != nil {
			return err
		}
		if !r.hasSent(&job) {
			continue
		}
		r.jobs = append(r.jobs, FoundJob{Text(queue), jobOf(&job)})
		slices.SortStableFunc(r.jobs, func(a, b FoundJob) int {
			return cmp.Or(cmp.Compare(b.Record.Timestamp, a.Record.Timestamp), cmp.Compare(b.Record.Offset, a.Record.Offset))
		})
		r.jobs = r.jobs[:min(len(r.jobs), lastTicks)]
		if job.State == stream.JobFinished {
			finished++
		}
		if finished == lastTicks && r.queues[queue].KeepFinished > 0 { // a history begins with the newest
			break
		}
	}
	return nil
}

func showSchedule(ctx context.Context, b backendClient, req OneSchedule, out Out[ScheduleDetails]) error {
	r, err := req.read(ctx, b, out)
	if err != nil {
		return err
	}
	details := ScheduleDetails{scheduleOf(newRunTicks(ctx, b, out).addTo(r.Status)), r.jobs}
	if r.Err != nil {
		details.Problem = Text(r.Err.Error())
	}
	return out.Send(details)
}

// record returns the record that a tick at now would enqueue. cron.Run stores no record, so for its jobs an earlier record is copied.
func (r *recurring) record(now time.Time) (stream.Record, error) {
	record := stream.Record{Topic: r.Topic, Partition: -1, Key: r.key(), Value: r.Value, Headers: r.Headers}
	if r.Scheduler == "" {
		// Skip jobs that have continued: they show the value of their present round.
		i := slices.IndexFunc(r.jobs, func(job FoundJob) bool { return job.Record.Header(records.HeaderRound) == nil })
		if i < 0 {
			return record, refusal("cron.Run does not store the record of a job, and no queue has that of an earlier tick to copy")
		}
		record = r.jobs[i].Record.ToStream(r.Topic)
		record.Timestamp = time.Time{}
		record.Headers = slices.DeleteFunc(record.Headers, func(h stream.Header) bool {
			return h.Key == tickHeader || (h.Key == stream.HeaderJobID && r.isIDOfTick(string(h.Value)))
		})
	}
	record.Headers = records.WithoutToken(record.Headers) // it is another job than the tick that it copies
	record.Headers = append(record.Headers, stream.Header{Key: tickHeader, Value: strconv.AppendInt(nil, now.UnixMilli(), 10)})
	return record, nil
}

// checkRuns refuses a record if the schedule has SkipIfOpen and an earlier job is still open, or if a queue would drop the record as a
// duplicate.
func (r *recurring) checkRuns(ctx context.Context, b backendClient, record Record) error {
	// For a job of cron.Run, only the ids of its ticks show that it has SkipIfOpen.
	blocks := func(job FoundJob) bool {
		return job.Outcome == 0 && (r.SkipIfOpen || (r.Scheduler == "" && r.isIDOfTick(string(job.ID))))
	}
	if slices.ContainsFunc(r.jobs, blocks) {
		return refusal("an earlier job of the schedule is still open, and the schedule has SkipIfOpen")
	}
	id := record.Header(stream.HeaderJobID)
	if len(id) == 0 || record.Header(stream.HeaderReplace) != nil {
		return nil
	}
	for name, info := range r.queues {
		job, err := b.GetJob(ctx, name, string(id))
		isRemembered := job.Outcome == stream.JobAccepted && b.now().Sub(job.Ended) < info.DedupWindow
		switch {
		case errors.Is(err, stream.ErrUnknownJob):
		case err != nil:
			return err
		case job.Outcome == 0 || isRemembered:
			return refusal("queue %s would drop the job as a duplicate, since an earlier one blocks its id", kafka.Printable(name))
		}
	}
	return nil
}

func prepareRun(ctx context.Context, b backendClient, req OneSchedule, o Observer) (run ScheduleRun, record stream.Record, _ error) {
	r, err := req.read(ctx, b, o)
	if err != nil {
		return run, record, err
	}
	if record, err = r.record(b.now()); err != nil {
		return run, record, err
	}
	run.OneSchedule = OneSchedule{req.Name, r.Scheduler}
	run.Effects = []string{
		fmt.Sprintf("One job goes to the topic %s, with the present time as its tick.", quoted(Text(r.Topic))),
		"The next tick comes as planned, and does not wait for this job.",
	}
	if r.Scheduler == "" {
		run.Effects = append(run.Effects, "The job is a copy of the last one, since cron.Run does not store its record.")
	}
	if len(r.queues) == 0 && b.cluster != nil {
		run.Effects = append(run.Effects, "No queue with a keeper reads that topic.")
	} else if len(r.queues) == 0 {
		run.Effects = append(run.Effects, "No queue reads that topic.")
	}
	return run, record, r.checkRuns(ctx, b, RecordOf(&record))
}

func planRunSchedule(ctx context.Context, b backendClient, req OneSchedule, out Out[ScheduleRun]) error {
	run, _, err := prepareRun(ctx, b, req, out)
	if err != nil {
		return err
	}
	return out.Send(run)
}

func runSchedule(ctx context.Context, b backendClient, req OneSchedule, out Out[ScheduleRun]) error {
	run, record, err := prepareRun(backend.OnlyLooking(ctx), b, req, out)
	if err != nil {
		return err
	}
	producer, err := b.client.NewProducer(ctx, stream.ProducerConfig{Partitioner: givenOrKey{stream.KeyPartitioner()}, FailWhenFull: true})
	if err != nil {
		return err
	}
	_, err = producer.ProduceSync(ctx, &record)
	if err := errors.Join(err, producer.Close(client.WithoutGrace(ctx))); err != nil {
		return err
	}
	run.Executed = true
	return out.Send(run)
}
