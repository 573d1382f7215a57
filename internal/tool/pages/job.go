package pages

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// jobValueLength is how much of a job's value, result and progress is shown, in bytes.
const jobValueLength = 4 << 10

func jobAddress(queue, topic string, partition int32, offset int64) string {
	return link("queue", queue, "job", topic, "partition", formatInt(partition), "offset", formatInt(offset))
}

type jobScreen struct {
	frame
	Queue   string
	Job     jobRow
	Outcome status
	Actions []action
	Story   *story // nil: the timeline could not be read
	Facts   []setting
	Values  []jobValue
	Lists   []*jobList
	// ListsAddress shows the lists, if they are left out.
	ListsAddress string
}

// jobValue is a job's value, result or progress.
type jobValue struct {
	ID, Title string // ID is that of its element
	Size      int64
	Tokens    []token
	Remark    string // stands for a value that cannot be shown as text
	IsCut     bool
}

// jobList is one page of a job's steps, signals or children.
type jobList struct {
	ID, Title, Hint string // ID is that of its element, and the parameter with the name at which the page begins
	Rows            []jobListRow
	First, Next     string
}

type jobListRow struct {
	preview
	Status  status
	Name    string
	Address string // of a child
	Error   string
}

// oneJob returns the job that the request names. An error is kept in v.invalid.
func (v *visit) oneJob() ops.OneJob {
	partition, offset := number[int32](v, "partition"), number[int64](v, "offset")
	if partition == nil || offset == nil || v.query.Get("job") == "" {
		v.refuse("the address of a job needs its topic, its partition and its offset")
		return ops.OneJob{}
	}
	return ops.OneJob{Group: ops.Text(v.name("queue")), Topic: v.query.Get("job"), Partition: *partition, Offset: *offset}
}

// loadJob returns the job that the request names, and the first rows of its lists.
func (v *visit) loadJob(rows int) (*ops.JobDetails, []ops.JobPart, error) {
	request := ops.ShowJobRequest{
		OneJob: v.oneJob(), Limit: rows,
		NotesFrom: ops.Text(v.name("steps")), SignalsFrom: ops.Text(v.name("signals")), ChildrenFrom: ops.Text(v.name("children")),
	}
	if v.invalid != nil {
		return nil, nil, v.invalid
	}
	if _, err := v.loadQueue(); err != nil {
		return nil, nil, err
	}
	parts, err := all(v, ops.ShowJob, request)
	if len(parts) == 0 || parts[0].Job == nil {
		return nil, nil, cmp.Or(err, errNoResult)
	}
	return parts[0].Job, parts[1:], v.tolerate(err)
}

// title returns the name of a job in a heading. That is its id, or else its kind and its name as a child or an undo.
func (row *jobRow) title() string {
	place := fmt.Sprintf("%s-%d at %d", row.Topic, row.Partition, row.Offset)
	return cmp.Or(row.ID, joinParts(row.Kind, cmp.Or(row.childName, place)))
}

func (v *visit) showJob() error {
	job, parts, err := v.loadJob(rowsPerPage + 1)
	if err != nil {
		return err
	}
	s := &jobScreen{Section: "queues", Queue: printableText(ops.Text(v.name("queue"))), Outcome: v.outcome()}
	timeline, hasTimeline, err := one(v, ops.ShowTimeline, v.oneJob())
	if err := v.tolerate(err); err != nil {
		return err
	}
	if hasTimeline {
		job.Job = timeline.Job // the job may have moved on between the two
	}

	s.Job = v.newJobRow(s.Queue, job.Job)
	s.Title = s.Job.title()
	s.Facts = jobFacts(&job.Job, &s.Job)
	s.addValue("progress", "Progress", v.hiddenValue(&job.Job, job.Progress))
	s.addValue("result", "Result", v.hiddenValue(&job.Job, job.Result))
	s.addValue("value", "Value", v.hidden(job.Topic, job.Record).Value)
	address := jobAddress(s.Queue, job.Topic, job.Record.Partition, job.Record.Offset)
	s.Actions = v.jobActions(job, &timeline, address)
	if hasTimeline {
		s.Story = v.newStory(s.Queue, address, &timeline)
	}

	// A timeline leaves out the middle of a long job, and the steps that an earlier Runnel has saved. The lists have all.
	wantsLists := slices.ContainsFunc([]string{"lists", "steps", "signals", "children"}, v.query.Has)
	if wantsLists || len(timeline.Events) == 0 {
		v.addLists(s, job, parts)
	} else if len(parts) > 0 {
		s.ListsAddress = address + "&lists=all"
	}
	return v.renderLive("job", s)
}

// hiddenValue applies Config.Hide to a result or a note. The hook gets it as the value of the job's record.
func (v *visit) hiddenValue(job *ops.Job, value []byte) []byte {
	if len(value) == 0 {
		return nil
	}
	record := job.Record
	record.Value = value
	return v.hidden(job.Topic, record).Value
}

func jobFacts(job *ops.Job, row *jobRow) (facts []setting) {
	add := func(name, value string) {
		if value != "" {
			facts = append(facts, setting{name, value})
		}
	}
	addTime := func(name string, ms *int64) {
		if ms != nil {
			add(name+", in UTC", formatTimestamp(*ms))
		}
	}
	add("Kind", row.Kind)
	add("Key", row.Key)
	if job.Attempts > 0 {
		add("Attempts", formatInt(job.Attempts))
	}
	if job.Record.Timestamp > 0 {
		addTime("Enqueued", &job.Record.Timestamp)
	}
	if !job.IgnoresRunNow() { // a workflow may be due only to look again
		addTime("Due", job.Due)
	}
	if job.State != stream.JobFinished {
		addTime("Cancelled if still open at", job.NotAfter())
	}
	addTime("Last attempt", job.Started)
	addTime("Ended", job.Ended)
	return facts
}

func (s *jobScreen) addValue(id, title string, value []byte) {
	if len(value) == 0 {
		return
	}
	shown := jobValue{ID: id, Title: title, Size: int64(len(value))}
	switch start := prefixOf(value, jobValueLength); {
	case isJSON(value):
		shown.Tokens, shown.IsCut = indentJSON(value, jobValueLength)
	case isText(start):
		shown.Tokens = []token{{Text: notation.EscapeExcept(string(start), "\r\n\t")}}
		shown.IsCut = len(start) < len(value)
	default:
		shown.Remark = "This is binary data."
	}
	s.Values = append(s.Values, shown)
}

func (v *visit) addLists(s *jobScreen, job *ops.JobDetails, parts []ops.JobPart) {
	steps := &jobList{ID: "steps", Title: "Steps", Hint: "by name"}
	signals := &jobList{ID: "signals", Title: "Signals"}
	children := &jobList{ID: "children", Title: "Children"}
	children.Hint = fmt.Sprintf("%s of %s have ended", formatNumber(job.Children-job.OpenChildren), formatNumber(job.Children))
	add := func(list *jobList, name ops.Text, row jobListRow) {
		if len(list.Rows) == rowsPerPage {
			list.Next = v.here(list.ID, printableText(name))
		} else {
			list.Rows = append(list.Rows, row)
		}
	}

	for _, part := range parts {
		switch {
		case part.Note != nil:
			call, name := part.Note.Call()
			add(steps, part.Note.Name, v.newNoteRow(&job.Job, call, name, part.Note.Value))
		case part.Signal != nil:
			add(signals, part.Signal.Name, v.newNoteRow(&job.Job, "signal", part.Signal.Name, part.Signal.Value))
		case part.Child != nil:
			add(children, part.Child.Name, v.newChildRow(s.Queue, part.Child, v.hasHistory(s.Queue)))
		}
	}
	for _, list := range []*jobList{steps, signals, children} {
		if v.query.Get(list.ID) != "" {
			list.First = v.here(list.ID, "")
		}
		if len(list.Rows) > 0 || list.First != "" {
			s.Lists = append(s.Lists, list)
		}
	}
}

func (v *visit) newNoteRow(job *ops.Job, word string, name ops.Text, value []byte) jobListRow {
	return jobListRow{
		preview: newPreview(v.hiddenValue(job, value)), Status: status{word, "plain"}, Name: shortName(name),
	}
}

// tones has the colour of each label for jobs and events. Other labels are plain.
var tones = map[string]string{
	"succeeded": "good", "finished": "good", "ended": "good", "in work": "busy", "scheduled": "busy", "open": "busy",
	"running": "busy", "waiting": "busy", "retrying": "warning",
	"timed out": "warning", "interrupted": "warning", "unread": "warning", "failed": "bad", "dead": "bad",
}

func statusFor(word string) status { return status{word, cmp.Or(tones[word], "plain")} }

func (v *visit) newChildRow(queue string, child *ops.Child, hasHistory bool) jobListRow {
	row := jobListRow{
		Status: statusFor(ops.OutcomeWord(child.Outcome)), Name: shortName(child.Name),
		Error: shortError(child.Error),
	}
	// Config.Hide needs the child's record to judge its result. So with that hook, only the child's own page shows the result.
	if len(child.Result) > 0 && v.site.config.Hide == nil {
		row.preview = newPreview(child.Result)
	}
	var hasPage bool
	switch child.Outcome {
	case 0, stream.JobDied:
		hasPage = true
	case stream.JobAccepted, stream.JobCancelled, stream.JobReplaced:
		hasPage = hasHistory
	}
	if hasPage && child.Topic != "" {
		row.Address = jobAddress(queue, child.Topic, child.Partition, child.Offset)
	}
	return row
}
