package pages

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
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
	selection += v.wayBack()
	if state == stream.JobScheduled || state == stream.JobRetrying || state == stream.JobDead {
		actions = append(actions, action{"Run" + suffix + " now", selection + "&change=run"})
	}
	return append(actions, action{"Cancel" + suffix, selection + "&change=cancel"})
}

// jobChange is a change that selects jobs.
type jobChange struct {
	plan, apply      ops.Op[ops.JobRequest, ops.JobsChanged]
	question, sequel string
	outcome          string
	shortfall        string // why it has changed fewer jobs than its question has said
	risks            string // the warning for jobs that have not been counted
}

// jobChanges has them by the value of the parameter change.
var jobChanges = map[string]jobChange{
	"run": {
		ops.PlanRunJobsNow, ops.RunJobsNow, "Run %s now",
		"They start as soon as a worker is free. Dead jobs begin again with their first attempt.", "Queued %s to run.",
		"A job is left out if it has moved on since the question, or gives way to another job of its id.",
		"The jobs may include dead ones whose deadline has passed. Such a job is only cancelled, and its undos run.",
	},
	"cancel": {
		ops.PlanCancelJobs, ops.CancelJobs, "Cancel %s",
		"They never run again, and running handlers are interrupted. Their undos run, and their children keep running.", "Cancelled %s.",
		"A job is left out if it has moved on since the question.",
		"The jobs may include dead undos. What such a job should reverse stays, and the undos that it has held back run.",
	},
}

// jobFilters are the parameters that select jobs, with their labels.
var jobFilters = []struct{ parameter, label string }{
	{"state", "state"}, {"id", "id"}, {"key", "key"}, {"kind", "kind"}, {"error-text", "error contains"}, {"error", "error"},
	{"topic", "topic"}, {"partition", "partition"}, {"offset", "offset"},
}

// jobSelection returns the request for the jobs that the parameters select, and the same selection as terms to show.
func (v *visit) jobSelection() (request ops.JobRequest, terms []setting) {
	request = ops.JobRequest{
		Group: ops.Text(v.name("queue")), ID: ops.Text(v.term("id")), Topic: v.term("topic"),
		Partition: number[int32](v, "partition"), Offset: number[int64](v, "offset"), Error: ops.Text(v.term("error-text")),
		ErrorKind: ops.Text(v.term("error")), Kind: ops.Text(v.term("kind")),
	}
	if key := v.term("key"); key != "" {
		request.Key = []byte(key)
	}
	if state := v.state(); state != 0 {
		request.States = []stream.JobState{state}
	}
	for _, filter := range jobFilters {
		value := v.typedTerm(filter.parameter)
		if filter.parameter == "state" && len(request.States) > 0 {
			value = ops.StateWord(request.States[0])
		}
		if value != "" {
			terms = append(terms, setting{filter.label, value})
		}
	}
	if len(terms) == 0 {
		v.refuse("no jobs are selected: give an id, a key, a kind, the text of an error or a state")
	}
	return request, terms
}

type confirmScreen struct {
	frame
	Queue         string
	Sequel        string
	Warnings      []string
	Terms         []setting
	Hidden        []setting // fields of the form
	Address, Back string
	IsDestructive bool
	IsPointless   bool
}

func (v *visit) confirmChange() error {
	queue := v.query.Get("queue")
	s := &confirmScreen{Section: "queues", Queue: queue, Address: v.here(), Back: v.listOfButton()}
	s.Hidden = []setting{tokenField()}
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

func (v *visit) describePause(s *confirmScreen, pause bool) error {
	q, err := v.loadQueue()
	notInWork := formatCount(int(q.Backlog()-q.InWork+q.Scheduled), "job")
	s.Title = "Resume the queue"
	s.Sequel = fmt.Sprintf("This lets %s start again, each once it is due.", notInWork)
	if pause {
		s.Title = "Pause the queue"
		s.Sequel = fmt.Sprintf("This holds back %s and all new ones, also over restarts. It lets %s in work finish.",
			notInWork, formatCount(int(q.InWork), "job"))
	}
	if q.Paused == pause {
		s.IsPointless = true
		s.Sequel = "The queue is in that state already."
	}
	return err
}

// countingTime limits how long a question waits for the count of the selected jobs, which may be millions.
const countingTime = 5 * time.Second

// longestPlaces limits the list of jobs in a question's form, in bytes. By default, nginx refuses a form of over 1 MiB.
const longestPlaces = 512 << 10

// describeJobChange counts the selected jobs, and puts their places into the form. So the change hits no job that has come to match since,
// and any instance of the page can take the answer.
func (v *visit) describeJobChange(s *confirmScreen, name string) error {
	change, ok := jobChanges[name]
	if !ok {
		return errUnknownChange
	}
	request, terms := v.jobSelection()
	if v.invalid != nil {
		return v.invalid
	}

	topics, err := v.topicsField()
	if err != nil {
		return err
	}
	request.Itemizes = true
	sums, isExact, err := v.countJobs(change.plan, request)
	if err != nil {
		return err
	}
	planned := sums.Jobs
	jobs := formatCount(planned, "job")
	if places := sums.Places.String(); isExact && len(places) <= longestPlaces {
		s.Hidden = append(s.Hidden, topics, setting{"places", places})
		s.Address = v.here("asked", formatInt(planned)) // not in the form, so that the loss of that is noticed
	} else {
		jobs = "about " + jobs + " or more"
		if planned == 0 {
			jobs = "all matching jobs"
		}
		v.Notef("not all jobs could be counted one by one, so the change applies to all that match when you confirm it")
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
	} else if name == "run" && sums.ByState[stream.JobDead] > 0 {
		s.Sequel += " A dead job that is replaced by a later job with its id is finished instead."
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
			english.Plural(sums.OpenUndos, "undo", "undos"))
	}
	for _, warning := range sums.Warnings {
		s.Warnings = append(s.Warnings, capitalized(warning)+".")
	}
	if !isExact && (len(request.States) == 0 || request.States[0] == stream.JobDead) {
		s.Warnings = append(s.Warnings, change.risks)
	}
	if len(request.States) == 0 && len(sums.ByState) > 0 {
		s.Terms = append(s.Terms, setting{"states", formatStates(sums.ByState)})
	}
	s.IsDestructive = name == "cancel"
	return nil
}

// formatStates returns a text such as "5 scheduled and 1 dead".
func formatStates(jobs map[stream.JobState]int) string {
	var counts []string
	for _, j := range jobStates {
		if jobs[j.state] > 0 {
			counts = append(counts, formatNumber(int64(jobs[j.state]))+" "+ops.StateWord(j.state))
		}
	}
	return english.WordSeries(counts, "and")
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

const errUnknownChange = inputError("the changes are run, cancel, pause and resume")

// loggedParameters are those of a change that hold no key or value. Any other may be from a search.
var loggedParameters = []string{
	"change", "queue", "state", "id", "kind", "topic", "partition", "offset", "job", "message", "signal", "undo", "scheduler", "schedule",
}

func (v *visit) logChange(jobs int, err error, more ...any) {
	query := url.Values{}
	for name := range v.query {
		switch value := v.query.Get(name); {
		case value == "":
		case name == "key" || name == "error" || name == "error-text":
			query.Set(name, "omitted")
		case slices.Contains(loggedParameters, name):
			query.Set(name, value)
		}
	}
	attrs := []any{"request", "?" + query.Encode(), "peer", v.request.RemoteAddr, "jobs", jobs, "error", err}
	v.site.config.Logger.Info("change through the web page", append(attrs, more...)...)
}

func (v *visit) applyChange() error {
	// A confirmed change must not be left half done when the tab closes.
	v.request = v.request.WithContext(context.WithoutCancel(v.ctx()))
	if err := v.request.ParseForm(); err != nil {
		return inputError("the form cannot be read: " + err.Error())
	}
	if err := v.checkForm(); err != nil {
		return err
	}
	switch {
	case v.query.Has("schedule"):
		return v.applyScheduleRun()
	case v.query.Has("job"):
		return v.applyRepair()
	}
	return v.applyToQueue()
}

// topicsField returns the hidden field that ties the offsets of a question to the queue's topics as they are now.
func (v *visit) topicsField() (setting, error) {
	digest, _, err := one(v, ops.DigestTopics, ops.JobRequest{Group: ops.Text(v.name("queue"))})
	return setting{"topics", digest}, err
}

// checkForm refuses an answer that could hit other jobs than those of its question.
func (v *visit) checkForm() error {
	form := v.request.PostForm
	if v.query.Has("asked") && !form.Has("places") {
		return inputError("nothing has changed, since the question's list of jobs has not arrived; open the question again")
	}
	if !form.Has("topics") {
		return nil
	}
	topics, err := v.topicsField()
	if err == nil && topics.Value != form.Get("topics") {
		return inputError("nothing has changed, since the queue's topics have changed after the question; open the question again")
	}
	return err
}

func (v *visit) applyToQueue() error {
	name := v.query.Get("change")
	jobs, err := v.once(func() (int, error) {
		jobs, err := v.apply(name)
		v.logChange(jobs, err)
		return jobs, err
	})
	if err != nil && jobs > 0 {
		return fmt.Errorf("after %s had changed: %w", formatCount(jobs, "job"), err)
	}
	if err != nil {
		return err
	}

	v.redirectAfterChange(v.listOfButton(), name, "jobs", formatInt(jobs), "asked", v.query.Get("asked"))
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
	if form := v.request.PostForm; form.Has("places") {
		if err := request.Places.UnmarshalText([]byte(form.Get("places"))); err != nil {
			return 0, err
		}
	}
	sums, err := v.runOnVisible(v.ctx(), change.apply, request)
	return sums.Jobs, err
}

// runOnVisible runs a change or its plan, and counts the jobs on which the change has an effect. It leaves out jobs that a search
// would not find, so that the number does not reveal whether a hidden key or id has been guessed.
func (v *visit) runOnVisible(
	ctx context.Context, op ops.Op[ops.JobRequest, ops.JobsChanged], request ops.JobRequest,
) (sums ops.JobsChanged, _ error) {
	request, err := v.withoutHiddenMatches(ctx, request)
	if err != nil {
		return sums, err
	}
	err = op.Run(ctx, v.target, request, func(changed ops.JobsChanged) error {
		sums = changed
		sums.Jobs -= changed.StillWaiting
		return nil
	})
	return sums, err
}
