package pages

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

const (
	// deadSample is how many dead jobs are grouped by their errors. Each costs a read of the store.
	deadSample = 1000
	// shownErrors bounds the kinds of errors on the page.
	shownErrors = 10
	// shownClients bounds the Kafka clients on the page.
	shownClients = 20
)

var jobStates = []struct {
	state stream.JobState
	count func(ops.Queue) int64 // nil: it is not known
	empty string
}{
	{stream.JobReady, func(q ops.Queue) int64 { return q.Ready }, "No job waits for a worker."},
	{stream.JobInWork, func(q ops.Queue) int64 { return q.InWork }, "No job is in work."},
	{stream.JobScheduled, func(q ops.Queue) int64 { return q.Scheduled },
		"No job waits for its time, a signal, a message or its children."},
	{stream.JobHeld, func(q ops.Queue) int64 { return q.Held },
		"No job waits for an earlier one of its key, or for its rate."},
	{stream.JobRetrying, func(q ops.Queue) int64 { return q.Waiting - q.Dying },
		"No job waits for another attempt."},
	{stream.JobDead, func(q ops.Queue) int64 { return q.Dead + q.Dying }, "No job has been given up."},
	{stream.JobFinished, nil,
		"A queue lists finished jobs for its KeepFinished. Without that, it remembers those with an id for its DedupWindow."},
}

type queueScreen struct {
	frame
	Queue    ops.Queue
	Status   status
	Charts   []chart
	Settings []setting
	Form     jobForm
	Tabs     []tab
	Clients  []ops.QueueClient // those with the most jobs
	Keys     []keyRow

	State       stream.JobState
	Empty       string
	Jobs        []jobRow
	First, Next string // addresses of pages
	Actions     []action
	Pause       action
	Outcome     status

	Errors     []errorRow
	Counted    int // dead jobs that Errors is about
	IsSample   bool
	MoreErrors int // kinds
}

// keyRow is one of the keys with the most open jobs.
type keyRow struct {
	Key       string
	Jobs      int64
	IsAtLeast bool
	IsFull    bool // it has reached MaxOpenJobsPerKey
}

// errorRow is the dead jobs with one kind of error.
type errorRow struct {
	ops.DeadCount
	Address string
	Actions []action
}

func (v *visit) showQueue() error {
	name := ops.Text(v.name("queue"))
	s := &queueScreen{Title: printableText(name), Section: "queues", Outcome: v.outcome()}
	queue, err := v.loadQueue()
	if err != nil {
		return err
	}
	s.Queue = queue.Queue
	s.Clients = slices.SortedStableFunc(slices.Values(queue.Clients), func(a, b ops.QueueClient) int {
		return b.InWork - a.InWork
	})
	s.Clients = s.Clients[:min(len(s.Clients), shownClients)]
	o := v.overview
	s.Settings = queueSettings(s.Queue.Settings)
	s.Status = queueStatus(s.Queue, o.Running)
	list := link("queue", s.Title, "state", v.query.Get("state")) + v.wayBack()
	s.Pause = action{"Pause", list + "&change=pause"}
	if s.Queue.Paused {
		s.Pause = action{"Resume", list + "&change=resume"}
	}
	if o.Running {
		h := &v.site.trends
		s.Charts = []chart{newChart("Backlog", "jobs", h.backlogOf(name))}
		if !queue.LacksAccepted {
			s.Charts = append(s.Charts, newChart("Finished", "jobs/s", h.rateOf(name)))
		}
	}
	if queue.IsShareGroup {
		return v.renderLive("share-group", s)
	}
	v.addTabs(s)
	if v.invalid != nil {
		return v.invalid
	}
	if !v.isRefresh() { // the list stands still, so that its buttons do
		if err := v.addStill(&s.frame, func() error { return v.addJobs(s) }); err != nil {
			return err
		}
		v.addKeys(s)
	}
	return v.renderLive("queue", s)
}

// addKeys adds the keys with the most open jobs. If the queue cannot be read, the list of jobs says so already.
func (v *visit) addKeys(s *queueScreen) {
	keys, _, _ := one(v, ops.BusiestKeys, ops.JobPageRequest{Group: s.Queue.Group})
	limit := int64(cmp.Or(s.Queue.Settings, &ops.QueueSettings{}).MaxOpenJobsPerKey)
	for _, key := range keys {
		shown := shortened(v.hidden(key.Topic, key.Record).Key, previewLength)
		s.Keys = append(s.Keys, keyRow{shown, key.Jobs, key.IsAtLeast, limit > 0 && key.Jobs >= limit})
	}
}

// loadQueue returns the figures of the queue that the request names.
func (v *visit) loadQueue() (ops.QueueSummary, error) {
	o, err := v.loadOverview()
	if err != nil {
		return ops.QueueSummary{}, err
	}
	name := ops.Text(v.name("queue"))
	i := slices.IndexFunc(o.Queues, func(q ops.QueueSummary) bool { return q.Group == name })
	if i < 0 {
		return ops.QueueSummary{}, notFoundError("there is no queue " + printableText(name))
	}
	return o.Queues[i], nil
}

// hasHistory reports whether a queue keeps a history of finished jobs. queue is the name as it is shown. The caller must have called
// loadOverview.
func (v *visit) hasHistory(queue string) bool {
	return slices.ContainsFunc(v.overview.Queues, func(q ops.QueueSummary) bool {
		return printableText(q.Group) == queue && q.Settings != nil && q.Settings.KeepFinishedMillis > 0
	})
}

// state returns the job state in the parameter "state", or 0.
func (v *visit) state() (state stream.JobState) {
	if text := v.query.Get("state"); text != "" {
		if err := state.UnmarshalText([]byte(text)); err != nil {
			v.refuse("%v", err)
		}
	}
	return state
}

// addTabs adds a tab for each state. It selects the state that is asked for, or else the first state that has jobs.
func (v *visit) addTabs(s *queueScreen) {
	s.State = v.state()
	for _, j := range jobStates {
		if s.State == 0 && j.count != nil && j.count(s.Queue) > 0 {
			s.State = j.state
		}
	}
	s.State = max(s.State, stream.JobReady)
	// A search keeps to the tab. But one from a tab that merely came first looks at all states, unless the queue has only dead jobs.
	s.Form = v.newJobForm(v.state())
	if s.State == stream.JobDead {
		s.Form = v.newJobForm(s.State)
	}
	for _, j := range jobStates {
		t := tab{Label: capitalized(ops.StateWord(j.state)), Address: link("queue", s.Title, "state", j.state.String()), IsCurrent: j.state == s.State}
		if j.count != nil {
			t.Count = formatNumber(j.count(s.Queue))
		}
		if t.IsCurrent {
			s.Empty = j.empty
			if j.count != nil && j.count(s.Queue) > 0 {
				s.Empty = "The queue has such jobs, which it had not read or did not have when this list was made. Reload to see them."
			}
		}
		s.Tabs = append(s.Tabs, t)
	}
}

func (v *visit) addJobs(s *queueScreen) error {
	request := ops.JobPageRequest{Group: s.Queue.Group, State: s.State, From: v.query.Get("from"), Limit: recordsPerPage}
	page, _, err := one(v, ops.PageJobs, request)
	if err := v.tolerate(err); err != nil {
		return err
	}
	for _, job := range page.Jobs {
		s.Jobs = append(s.Jobs, v.newJobRow(s.Title, job))
	}
	if page.Next != "" {
		s.Next = v.here("state", s.State.String(), "from", page.Next)
	}
	if request.From != "" {
		s.First = v.here("from", "")
	}
	if len(s.Jobs) > 0 {
		s.Actions = v.actions(s.State, " all", link("queue", s.Title, "state", s.State.String()))
	}
	if s.State == stream.JobDead {
		return v.addErrors(s)
	}
	return nil
}

func (v *visit) addErrors(s *queueScreen) error {
	counts, _, err := one(v, ops.CountDeadJobs, ops.JobPageRequest{Group: s.Queue.Group, Limit: deadSample})
	for i, c := range counts {
		s.Counted += c.Jobs
		if i >= shownErrors {
			s.MoreErrors++
			continue
		}
		selection := link("queue", s.Title, "state", stream.JobDead.String(), "error", formatTerm(string(c.ErrorKind)))
		s.Errors = append(s.Errors, errorRow{c, selection + "&search=jobs", v.actions(stream.JobDead, "", selection)})
	}
	s.IsSample = s.Queue.Dead+s.Queue.Dying > deadSample
	return v.tolerate(err)
}

func queueSettings(q *ops.QueueSettings) []setting {
	if q == nil {
		return nil
	}
	var numbers, topics []setting
	for _, s := range meta.QueueSettings {
		n, text := s.Number(q), s.Text(q)
		switch {
		case s.IsTopic && text != "":
			topics = append(topics, setting{s.Label, text})
		case s.Min == 0 && n <= 0: // optional, and not set
		case s.IsDuration:
			numbers = append(numbers, setting{s.Label, formatAge(time.Duration(n).Milliseconds())})
		default:
			numbers = append(numbers, setting{s.Label, text})
		}
	}
	return append(numbers, topics...)
}

// jobRow is a job in a list.
type jobRow struct {
	recordRow
	Queue    string // in a list of several queues
	Topic    string
	ID       string
	Status   status
	Attempts int
	When     string // such as "due in 3 minutes"
	Time     int64  // of that
	Error    string
	Actions  []action

	Page     string // the address of the job, or that of its record if the queue knows no more than the row shows; may be ""
	Kind     string
	SameKind string // address of a search; "": the kind is too long for one
	Took     string // the last attempt of a job in the history
	Result   *preview

	childName string // that its parent has given it
}

func (v *visit) newJobRow(queue string, job ops.Job) jobRow {
	record := v.hidden(job.Topic, job.Record)
	row := jobRow{
		recordRow: newRecordRow(job.Topic, record), Topic: job.Topic, ID: printableText(job.ID), Attempts: job.Attempts,
		Error: strings.TrimSpace(job.LastError), Time: -1, Status: statusFor(job.Word()),
	}
	if v.site.config.Hide != nil { // the id is a header
		row.ID = shortened(record.Header(stream.HeaderJobID), stream.MaxJobID)
	}
	if job.IgnoresRunNow() { // the workflow has got past its last error, which only its timeline still needs
		row.Error = ""
	}
	row.Page = jobAddress(queue, job.Topic, job.Record.Partition, job.Record.Offset)
	if v.isCluster() {
		row.Address = row.Page + recordOfJob
	}
	if job.State == stream.JobFinished {
		v.addEnd(&row, queue, &job)
	}
	row.childName = shortened(record.Header(kafka.HeaderChild), previewLength)
	kind := record.Header(stream.HeaderKind)
	if len(kind) > 0 {
		row.Kind = shortened(kind, previewLength)
	}
	if len(kind) <= previewLength {
		row.SameKind = v.searchForKind(queue, job.State, formatTerm(string(kind)))
	}
	if job.Ended != nil {
		row.Time = *job.Ended
		row.When = "ended " + notation.FormatRelative(row.Time, v.overview.Now)
	} else if job.Due != nil && !job.Suspended { // a suspended job may be due only to look again
		row.Time = *job.Due
		row.When = "due " + notation.FormatRelative(row.Time, v.overview.Now)
	}
	// The state is part of the address, so a click on an old page does not hit a job that has moved on.
	row.Actions = v.basicActions(&job, row.Page+"&state="+job.State.String())
	return row
}

// addEnd adds what the history knows of a finished job.
func (v *visit) addEnd(row *jobRow, queue string, job *ops.Job) {
	if ms, ok := job.RunMillis(); ok {
		row.Took = notation.FormatSpan(ms)
	}
	if result := v.hiddenValue(job, job.Result); len(result) > 0 {
		row.Result = new(newPreview(result))
	}
	if job.Started == nil && job.Result == nil && !v.hasHistory(queue) {
		row.Page = row.Address
		if v.isCluster() { // the queue cannot find it by its offset
			row.Page = ""
		}
	}
}
