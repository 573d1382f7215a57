package pages

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// A change has one address. GET shows the question that asks for confirmation, and POST makes the change.

// action is a button that leads to the question for a change.
type action struct{ Label, Address string }

// actions returns the changes that apply to a selection of jobs in one state; none on a read-only page.
func (v *visit) actions(state stream.JobState, suffix, selection string) (actions []action) {
	if !v.site.config.AllowChanges || state == stream.JobFinished {
		return nil
	}
	if state == stream.JobScheduled || state == stream.JobRetrying || state == stream.JobDead {
		actions = append(actions, action{"Run" + suffix + " now", selection + "&change=run"})
	}
	return append(actions, action{"Cancel" + suffix, selection + "&change=cancel"})
}

// jobChanges are the changes that select jobs, by the value of the parameter change.
var jobChanges = map[string]struct {
	plan, apply      ops.Op[ops.JobRequest, ops.JobsChanged]
	question, sequel string
	outcome          string
}{
	"run": {
		ops.PlanRunJobsNow, ops.RunJobsNow, "Run %s now",
		"They start as soon as a worker is free. Dead jobs begin again with their first attempt.", "%s can run now.",
	},
	"cancel": {
		ops.PlanCancelJobs, ops.CancelJobs, "Cancel %s",
		"They never run again, and running handlers are interrupted. Their undos run, and their children keep running.", "Cancelled %s.",
	},
}

// jobSelection returns the request for the jobs that the parameters select, and the same selection as terms to show.
func (v *visit) jobSelection() (request ops.JobRequest, terms []setting) {
	request = ops.JobRequest{
		Group: ops.Text(v.name("queue")), ID: ops.Text(v.name("id")), Topic: v.query.Get("topic"),
		Partition: number[int32](v, "partition"), Offset: number[int64](v, "offset"), ErrorKind: ops.Text(v.name("error")),
		Kind: ops.Text(v.name("kind")),
	}
	if key := v.name("key"); key != "" {
		request.Key = []byte(key)
	}
	if state := v.state(); state != 0 {
		request.States = []stream.JobState{state}
	}
	for _, parameter := range []string{"state", "id", "key", "kind", "error", "topic", "partition", "offset"} {
		value := v.query.Get(parameter)
		if parameter == "state" && len(request.States) > 0 {
			value = ops.StateWord(request.States[0])
		}
		if value != "" {
			terms = append(terms, setting{parameter, value})
		}
	}
	if len(terms) == 0 {
		v.refuse("no jobs are selected: give an id, a key or a kind")
	}
	return request, terms
}

type confirmScreen struct {
	frame
	Queue         string
	Sequel        string
	Terms         []setting
	Address, Back string
	IsDestructive bool
	IsPointless   bool
}

func (v *visit) confirmChange() error {
	queue := v.query.Get("queue")
	s := &confirmScreen{frame: frame{Section: "queues"}, Queue: queue, Address: v.here(), Back: v.queueAddress()}
	var err error
	switch change := v.query.Get("change"); change {
	case "pause", "resume":
		err = v.describePause(s, change == "pause")
	default:
		err = v.describeJobChange(s, change)
	}
	if err != nil {
		return err
	}
	return v.render(http.StatusOK, "confirm", s)
}

func (v *visit) queueAddress() string {
	return link("queue", v.query.Get("queue"), "state", v.query.Get("state"))
}

func (v *visit) describePause(s *confirmScreen, pause bool) error {
	q, err := v.loadQueue()
	waiting := formatCount(int(q.Backlog()-q.InWork+q.Scheduled), "waiting job")
	s.Title = "Resume the queue"
	s.Sequel = fmt.Sprintf("This lets %s start again.", waiting)
	if pause {
		s.Title = "Pause the queue"
		s.Sequel = fmt.Sprintf("This holds back %s and all new ones, also over restarts. It lets %s finish.",
			waiting, formatCount(int(q.InWork), "running job"))
	}
	if q.Paused == pause {
		s.IsPointless = true
		s.Sequel = "The queue is in that state already."
	}
	return err
}

// countingTime limits how long a question waits for the count of the selected jobs, which may be millions.
const countingTime = 5 * time.Second

func (v *visit) describeJobChange(s *confirmScreen, name string) error {
	change, ok := jobChanges[name]
	if !ok {
		return errUnknownChange
	}
	request, terms := v.jobSelection()
	if v.invalid != nil {
		return v.invalid
	}

	sums, isExact, err := v.countJobs(change.plan, request)
	if err != nil {
		return err
	}
	planned := sums.Jobs
	jobs := formatCount(planned, "job")
	switch {
	case !isExact:
		jobs = "about " + jobs + " or more"
		v.Notef("not all jobs could be counted, and the change applies to all that match")
	case v.query.Has("grown"):
		v.Notef("nothing has changed yet, because more jobs match than a moment ago. " +
			"If you confirm now, the change applies to all that match by then")
	default:
		s.Address = v.here("asked", formatInt(planned))
	}
	s.Title = fmt.Sprintf(change.question, jobs)
	s.Sequel, s.Terms = change.sequel, terms
	s.IsPointless = isExact && planned == 0
	if s.IsPointless {
		s.Sequel = "No job that this applies to matches now. Its state may have changed."
	}
	if name == "run" && (len(request.States) == 0 || request.States[0] == stream.JobScheduled) {
		s.Sequel += " Workflows that wait for a sleep, a signal, a message or their children keep waiting, and are not counted."
	}
	if sums.MayRunUndos {
		s.Sequel += " A dead job that is replaced by a later job with its id is finished instead, and its undos may run."
	}
	if sums.HeldUndos > 0 {
		s.Sequel += fmt.Sprintf(" This leaves out %s. Run such a job by itself, or by its error.",
			english.Plural(sums.HeldUndos, "held undo", "held undos"))
	}
	if sums.Repeats > 0 {
		s.Sequel += fmt.Sprintf(" This leaves out %s whose work a later job of the same id has done. Cancel such a job, or run it by itself.",
			formatCount(sums.Repeats, "dead job"))
	}
	if sums.OpenUndos > 0 {
		s.Sequel += fmt.Sprintf(" This leaves out %s. Cancel such a job by itself, or by its kind.",
			english.Plural(sums.OpenUndos, "open undo", "open undos"))
	}
	s.IsDestructive = name == "cancel"
	return nil
}

// countJobs returns how many jobs a change would hit, or an estimate if they are too many or some are damaged.
func (v *visit) countJobs(
	plan ops.Op[ops.JobRequest, ops.JobsChanged], request ops.JobRequest,
) (sums ops.JobsChanged, isExact bool, _ error) {
	ctx, cancel := context.WithTimeout(v.ctx(), countingTime)
	defer cancel()
	sums, err := v.runOnVisible(ctx, plan, request)
	v.takeNotes() // the question says the same
	if err == nil || (ctx.Err() == nil && !errors.Is(err, stream.ErrCorrupt)) {
		return sums, true, err
	}

	if _, terms := v.jobSelection(); len(terms) > 1 || len(request.States) == 0 {
		sums.Jobs = int(v.counted())
		return sums, false, nil
	}
	queue, err := v.loadQueue()
	for _, j := range jobStates {
		if j.state == request.States[0] && j.count != nil {
			sums.Jobs = int(j.count(queue.Queue))
		}
	}
	return sums, false, err
}

func (v *visit) counted() int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.progress.Done
}

// hasGrown reports whether a change would now hit over a tenth more jobs than its question has said.
func (v *visit) hasGrown() (bool, error) {
	change, selectsJobs := jobChanges[v.query.Get("change")]
	asked := number[int64](v, "asked")
	if !selectsJobs || asked == nil {
		return false, v.invalid
	}
	request, _ := v.jobSelection()
	if v.invalid != nil {
		return false, v.invalid
	}
	sums, isExact, err := v.countJobs(change.plan, request)
	return !isExact || int64(sums.Jobs)-*asked > *asked/10, err
}

// redirect redirects the browser to an address that is only a query. http.Redirect would put the path before the query, and that path
// may lack a prefix that only the browser knows.
func (v *visit) redirect(address string) {
	v.writer.Header().Set("Location", address)
	v.writer.WriteHeader(http.StatusSeeOther)
	v.hasAnswered = true
}

const errUnknownChange = inputError("the changes are run, cancel, pause and resume")

func (v *visit) logChange(jobs int, err error, more ...any) {
	attrs := []any{"request", v.here(), "peer", v.request.RemoteAddr, "jobs", jobs, "error", err}
	v.site.config.Logger.Info("change through the web page", append(attrs, more...)...)
}

func (v *visit) applyChange() error {
	// A confirmed change must not be left half done when the tab closes.
	v.request = v.request.WithContext(context.WithoutCancel(v.ctx()))
	switch {
	case v.query.Has("schedule"):
		return v.applyScheduleRun()
	case v.query.Has("job"):
		return v.applyRepair()
	}
	return v.applyToQueue()
}

func (v *visit) applyToQueue() error {
	hasGrown, err := v.hasGrown()
	if err != nil {
		return err
	}
	if hasGrown {
		v.redirect(v.here("asked", "", "grown", "true"))
		return nil
	}

	name := v.query.Get("change")
	jobs, err := v.apply(name)
	v.logChange(jobs, err)
	if err != nil && jobs > 0 {
		return fmt.Errorf("after %s had changed: %w", formatCount(jobs, "job"), err)
	}
	if err != nil {
		return err
	}

	v.redirect(v.queueAddress() + "&done=" + name + "&jobs=" + formatInt(jobs))
	return nil
}

func (v *visit) apply(name string) (jobs int, _ error) {
	if name == "pause" || name == "resume" {
		_, err := all(v, ops.PauseQueue, ops.QueuePause{Group: ops.Text(v.name("queue")), Paused: name == "pause"})
		return 0, err
	}
	change, ok := jobChanges[name]
	if !ok {
		return 0, errUnknownChange
	}
	request, _ := v.jobSelection()
	if v.invalid != nil {
		return 0, v.invalid
	}
	sums, err := v.runOnVisible(v.ctx(), change.apply, request)
	return sums.Jobs, err
}

// runOnVisible runs a change or its plan, and counts the jobs on which the change has an effect. It leaves out jobs that a search
// would not find, so that the number does not reveal whether a hidden key or id has been guessed.
func (v *visit) runOnVisible(
	ctx context.Context, op ops.Op[ops.JobRequest, ops.JobsChanged], request ops.JobRequest,
) (sums ops.JobsChanged, _ error) {
	run := func(part ops.JobRequest) error {
		return op.Run(ctx, v.target, part, func(changed ops.JobsChanged) error {
			sums.Jobs += changed.Jobs - changed.StillWaiting
			sums.HeldUndos += changed.HeldUndos
			sums.OpenUndos += changed.OpenUndos
			sums.Repeats += changed.Repeats
			sums.MayRunUndos = sums.MayRunUndos || changed.MayRunUndos
			return nil
		})
	}
	hidesAny, err := v.hidesAnyMatch(ctx, request)
	if err != nil {
		return sums, err
	}
	if !hidesAny {
		err = run(request)
		return sums, err
	}
	err = ops.ListJobs.Run(ctx, v.target, request, func(job ops.Job) error {
		if v.hidesMatch(request, job) {
			return nil
		}
		part := request
		part.Topic = job.Topic
		part.Partition, part.Offset = &job.Record.Partition, &job.Record.Offset
		return run(part)
	})
	return sums, err
}

// outcome returns the message about the change that has redirected the browser here. Its Word is "" if there was no such change.
func (v *visit) outcome() status {
	done := v.query.Get("done")
	change, selectsJobs := jobChanges[done]
	switch jobs := number[int32](v, "jobs"); {
	case !selectsJobs || jobs == nil:
	case *jobs == 0:
		return status{"Nothing has changed, because that applies to none of the jobs now.", "warning"}
	default:
		return status{fmt.Sprintf(change.outcome, formatCount(int(*jobs), "job")), "good"}
	}
	others := map[string]string{"pause": "The queue is paused.", "resume": "The queue runs again.", "tick": "The job is enqueued."}
	return status{cmp.Or(others[done], repairDialogs[ops.Action(done)].outcome), "good"}
}
