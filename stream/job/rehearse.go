package job

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// Finding is a job that the handlers of a Queue cannot take over as it is, or whose undos they cannot run.
type Finding struct {
	Job stream.Job
	// Schedule is the name of a stored job of a cron.Scheduler, or "". Job then has only the record that each tick enqueues.
	Schedule string
	// Call is the call at which the problem shows, as the name of its note, such as "step:reserve". It is "" if no call is involved.
	Call string
	// Err says what is wrong. It matches ErrUnknownKind for a kind without a handler, and ErrWrongType for arguments or a saved value
	// that do not fit. Any other error means that the handler would not reach the job's saved calls in their order.
	Err error
}

// String names the job and what is wrong with it.
func (f Finding) String() string {
	if f.Schedule != "" {
		return fmt.Sprintf("schedule %q of kind %.255q: %v", f.Schedule, kindOf(f.Job.Headers), f.Err)
	}
	return fmt.Sprintf("job %q of kind %.255q at %s-%d offset %d: %v", f.Job.ID, lastHeader(f.Job.Headers, stream.HeaderKind), f.Job.Topic,
		f.Job.Partition, f.Job.Offset, f.Err)
}

var openStates = []stream.JobState{stream.JobReady, stream.JobScheduled, stream.JobHeld, stream.JobInWork, stream.JobRetrying}

// Rehearse tries the handlers on all open jobs and stored schedules, and yields each that they could not continue. Call it after
// Kind.Handle. It changes no job, and works while other instances run them. In a test on a restored backup, fail on any finding. In
// production only log the findings: one job with bad data, such as a signal of a wrong type, must not keep your program from starting.
//
// Rehearse checks the kind and the arguments of each job. It also replays each workflow, with a cancelled context, and stops it with an
// error at its last saved call. No step's function is called, but the code between the calls runs, as in any replay. The replay finds
// saved values that do not fit, and a new or renamed call that comes before saved ones. It has these limits:
//   - A new call on another goroutine is no finding. Nor is a step with Retry.RunInOldJobs, or what comes after that.
//   - A handler that gives up because its context has ended is no finding, but is logged.
//   - If an earlier Runnel has saved a job's steps without events in its timeline, a step inside another step is reported as missed.
//
// Last, Rehearse checks the kind and the arguments of each undo that has yet to run. An undo that does not fit is only logged if its job
// is dead or has ended, or if another program seems to handle its kind. That is assumed if a running worker handles that kind but not the
// job's. It is also assumed if the workflow still passes that kind to Undo, and is not known to have had a handler for it.
//
// It yields an error for what it cannot read, and continues. Errors: those of stream.Jobs.
func (q *Queue) Rehearse(ctx context.Context) iter.Seq2[Finding, error] {
	ctx = usercode.OrBackground(ctx)
	open := stream.JobFilter{States: openStates}
	return func(yield func(Finding, error) bool) {
		undos := undoCheck{queue: q, isReported: map[ledger.Place]bool{}, isForeign: map[string]bool{}}
		for job, err := range q.jobs.List(ctx, open) {
			var r *rehearsal
			if err == nil {
				r, err = q.prepareRehearsal(ctx, job)
			}
			var finding Finding
			if err == nil {
				finding = q.rehearse(r)
				undos.learnFrom(r)
			}
			if finding.Err != nil && q.hasContinued(ctx, &job) { // its arguments and its notes may be of different rounds
				continue
			}
			if finding.Err != nil {
				undos.isReported[placeOf(&job)] = true
			}
			isGone := errors.Is(err, stream.ErrUnknownJob)
			if ((finding.Err != nil || (err != nil && !isGone)) && !yield(finding, err)) || (ctx.Err() != nil && err != nil) {
				return
			}
		}
		if q.rehearseSchedules(ctx, yield) {
			undos.run(ctx, yield)
		}
	}
}

// rehearseSchedules checks the kind and the arguments of the stored schedules that enqueue jobs for this queue. It reports whether the
// caller wants more.
func (q *Queue) rehearseSchedules(ctx context.Context, yield func(Finding, error) bool) (more bool) {
	if hidden.Of(q.jobs).Backend == nil { // the list of jobs has failed
		return true
	}
	for status, err := range cron.List(ctx, hidden.Of(q).Client) {
		var finding Finding
		switch {
		case errors.Is(err, kafka.ErrAccessDenied): // the schedules of another program
			continue
		case err != nil:
			err = fmt.Errorf("the schedules: %w", err)
		case status.Scheduler != "" && slices.Contains(q.config.Topics, status.Topic):
			record := stream.Record{Topic: status.Topic, Key: status.Key, Value: status.Value, Headers: status.Headers}
			finding = q.rehearse(&rehearsal{job: stream.Job{Record: record}})
			finding.Schedule = status.Name
		}
		if (finding.Err != nil || err != nil) && !yield(finding, err) {
			return false
		}
	}
	return true
}

// hasContinued reports whether a job has begun a further round since it was listed.
func (q *Queue) hasContinued(ctx context.Context, job *stream.Job) bool {
	for now, err := range q.jobs.List(ctx, stream.JobFilter{Topic: job.Topic, Partition: &job.Partition, Offset: &job.Offset}) {
		if err == nil && !bytes.Equal(lastHeader(now.Headers, records.HeaderRound), lastHeader(job.Headers, records.HeaderRound)) {
			return true
		}
	}
	return false
}

func placeOf(job *stream.Job) ledger.Place {
	return ledger.Place{Topic: job.Topic, Partition: job.Partition, Offset: job.Offset}
}

// rehearsal is the watcher of a handler that runs on a copy of its job.
type rehearsal struct {
	job  stream.Job
	copy jobCopy
	// calls are the saved calls that the handler has to reach, as far as they are known. last is the newest of them, or "" if an earlier
	// release has saved them all.
	calls []string
	last  string

	hasSucceeded bool // before its last call
	mu           struct {
		sync.Mutex
		rehearsalRun
	}
}

// rehearsalRun is how far one run of the handler has got.
type rehearsalRun struct {
	reached   map[string]bool
	inOrder   []string
	isOver    bool
	hasWaited bool // another goroutine has come to a call that is not over
	finding   Finding

	foreignKinds []string // see replayUndo
}

// prepareRehearsal reads what a job remembers. It reads the timeline first, so that the notes include all calls of the timeline even if
// the job is in work.
func (q *Queue) prepareRehearsal(ctx context.Context, job stream.Job) (*rehearsal, error) {
	r := &rehearsal{job: job, copy: jobCopy{now: time.Now}}
	if !job.HasNotes {
		return r, nil
	}
	jobs, err := internals.BackendOfJobs(q.jobs)
	if err != nil {
		return nil, err
	}
	if local, ok := jobs.(backend.Local); ok {
		r.copy.now = local.WallClock
	}
	events, err := jobs.JobTimeline(ctx, q.config.Group, placeOf(&job), job.ID)
	if err != nil {
		return nil, err
	}
	if err := r.copy.read(ctx, q.jobs, job); err != nil {
		return nil, err
	}
	r.listCalls(events)
	return r, nil
}

// listCalls sets r.calls and r.last from the notes and the timeline. It leaves out the steps inside steps, which a replay does not reach.
func (r *rehearsal) listCalls(events []timeline.Entry) {
	isSaved := map[string]bool{}
	for name := range r.copy.notes {
		if verb, _ := callnote.Split(name); verb != "" && verb != callnote.Rewound {
			isSaved[callnote.CallOf(name)] = true
		}
	}
	hasGap := false
	for _, e := range timeline.PresentRound(events) {
		call := timeline.NoteOf(&e.Event)
		hasGap = hasGap || (e.Kind == jobtable.EventGap && e.Name == "")
		if !isSaved[call] || e.Outcome == jobtable.OutcomeDropped {
			continue
		}
		delete(isSaved, call)
		if !e.IsInner {
			r.calls = append(r.calls, call)
			r.last = call
		}
	}
	if !hasGap {
		r.calls = append(slices.Sorted(maps.Keys(isSaved)), r.calls...)
	}
}

// rehearse runs the handler on the copy of a job. The finding has no Err if all is well.
func (q *Queue) rehearse(r *rehearsal) Finding {
	kind := lastHeader(r.job.Headers, stream.HeaderKind)
	run, err := q.handlerOf(kind)
	if err != nil {
		return Finding{Job: r.job, Err: err}
	}
	r.mu.rehearsalRun = rehearsalRun{reached: map[string]bool{}}
	err = r.runHandler(q, run)

	r.mu.Lock()
	defer r.mu.Unlock()
	finding := r.mu.finding
	finding.Job = r.job
	missed := r.firstMissed()
	r.hasSucceeded = !r.mu.isOver && (err == nil || r.copy.isFinished.Load())
	switch {
	case finding.Err != nil || r.mu.isOver || r.mu.hasWaited || missed == "":
	case r.hasSucceeded:
		finding = Finding{Job: r.job, Call: missed, Err: fmt.Errorf("the handler succeeds without coming to %q, which the job has saved", missed)}
	case !errors.Is(err, context.Canceled) && !kafka.UsesNoAttempt(err):
		finding = Finding{Job: r.job, Call: missed, Err: fmt.Errorf("the handler fails before %q, which the job has saved: %v", missed, err)}
	case q.isFirstWarning(string(kind), "rehearsal"):
		q.logger.Warn("handler gives up in a rehearsal before its last saved call, so the rest is not checked; use its context only in steps",
			"queue", q.config.Group, "kind", string(kind), "id", r.job.ID, "error", err)
	}
	return finding
}

// runHandler calls the handler on a goroutine of its own, since the handler may call runtime.Goexit.
func (r *rehearsal) runHandler(q *Queue, run handler) error {
	d := &stream.Delivery{Record: r.job.Record, ID: r.job.ID, Attempt: max(r.job.Attempts, 1)}
	d.Value = bytes.Clone(d.Value)
	hidden.Of(d).Bind(d, q.config.Group, &r.copy)
	silent := &Queue{config: q.config, logger: slog.New(slog.DiscardHandler)}
	silent.mu.warnings = map[[2]string]bool{}
	ended, cancel := context.WithCancel(context.Background())
	cancel()

	err := errors.New("the handler called runtime.Goexit")
	var running sync.WaitGroup
	running.Go(func() { err = run(ended, silent, d, r) })
	running.Wait()
	return err
}

// firstMissed returns the next saved call that the handler has not come to, or "". The caller must hold mu.
func (r *rehearsal) firstMissed() (missed string) {
	for _, call := range slices.Backward(r.calls) {
		switch {
		case !r.mu.reached[call]:
			missed = call
		case r.last != "": // the handler may have dropped earlier ones
			return missed
		}
	}
	return missed
}

// errRehearsed looks like the error of a wait, which every handler passes on.
var errRehearsed = fmt.Errorf("the rehearsal ends here: %w", stream.Suspend(time.Time{}))

func (r *rehearsal) begin(misfit error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if misfit != nil {
		r.find("", fmt.Errorf("%w: the arguments: %v", ErrWrongType, misfit))
	}
	return misfit == nil && len(r.calls) > 0
}

func (r *rehearsal) end(error) {}

func (r *rehearsal) enter(c *call) error {
	isInOrder := c.isInOrder()
	r.mu.Lock()
	defer r.mu.Unlock()
	if isInOrder && !r.mu.isOver {
		r.mu.inOrder = append(r.mu.inOrder, c.note)
	}
	switch {
	case !c.isNew():
		r.mu.reached[c.note] = true
		return nil
	case !isInOrder || c.runsInOldJobs: // what follows depends on its outcome
		r.mu.hasWaited = true
	case !r.mu.isOver && !r.mu.hasWaited:
		r.find(c.note, fmt.Errorf("%q is new, and would run although the job has got as far as %q", c.note, cmp.Or(r.last, r.firstMissed())))
	}
	return errRehearsed
}

// find ends the rehearsal with its first finding. The caller must hold mu.
func (r *rehearsal) find(call string, err error) {
	r.mu.isOver = true
	if r.mu.finding.Err == nil {
		r.mu.finding = Finding{Call: call, Err: err}
	}
}

func (r *rehearsal) runStep(*call, func() error) error { return errRehearsed }

func (r *rehearsal) leave(c *call, err error) error {
	_, hasFailed := errors.AsType[*StepError](err)
	isAnswer := err == nil || hasFailed || errors.Is(err, ErrNoSignal)
	isInOrder := c.isInOrder()
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case errors.Is(err, ErrWrongType):
		r.find(c.note, err)
	case c.note == r.last || (r.last == "" && r.firstMissed() == "") || (!isAnswer && isInOrder):
		r.mu.isOver = true
	case !isAnswer:
		r.mu.hasWaited = true
	}
	if r.mu.isOver || !isAnswer {
		return errRehearsed
	}
	return err
}
