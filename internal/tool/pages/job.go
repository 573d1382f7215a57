package pages

import (
	"bytes"
	"cmp"
	"fmt"
	"net/http"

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
	Queue  string
	Job    jobRow
	Facts  []setting
	Values []jobValue
	Lists  []*jobList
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

func (v *visit) showJob() error {
	partition, offset := number[int32](v, "partition"), number[int64](v, "offset")
	if partition == nil || offset == nil {
		v.refuse("the address of a job needs its partition and its offset")
	}
	if v.invalid != nil {
		return v.invalid
	}
	queue, err := v.loadQueue()
	if err != nil {
		return err
	}
	parts, err := all(v, ops.ShowJob, ops.ShowJobRequest{
		OneJob:    ops.OneJob{Group: queue.Group, Topic: v.query.Get("job"), Partition: *partition, Offset: *offset},
		NotesFrom: ops.Text(v.name("steps")), SignalsFrom: ops.Text(v.name("signals")),
		ChildrenFrom: ops.Text(v.name("children")), Limit: rowsPerPage + 1,
	})
	if len(parts) == 0 || parts[0].Job == nil {
		return cmp.Or(err, errNoResult)
	}
	if err := v.tolerate(err); err != nil {
		return err
	}

	job := parts[0].Job
	s := &jobScreen{frame: frame{Section: "queues"}, Queue: printableText(queue.Group)}
	s.Job = v.newJobRow(s.Queue, job.Job)
	s.Title = cmp.Or(s.Job.ID, fmt.Sprintf("%s-%d at %d", job.Topic, job.Record.Partition, job.Record.Offset))
	s.Facts = jobFacts(&job.Job, &s.Job)
	s.addValue("progress", "Progress", v.hiddenValue(&job.Job, job.Progress))
	s.addValue("result", "Result", v.hiddenValue(&job.Job, job.Result))
	s.addValue("value", "Value", v.hidden(job.Topic, job.Record).Value)
	hasHistory := queue.Settings != nil && queue.Settings.KeepFinishedMillis > 0
	v.addLists(s, job, parts[1:], hasHistory)
	return v.render(http.StatusOK, "job", s)
}

// hiddenValue applies the program's hook to a result or a note, which it gets as the value of the job's record.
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
	add("Attempts", formatInt(job.Attempts))
	if job.Suspended {
		add("Waits for", "a signal, its children or its due time")
	}
	addTime("Due", job.Due)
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

func (v *visit) addLists(s *jobScreen, job *ops.JobDetails, parts []ops.JobPart, hasHistory bool) {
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
			add(children, part.Child.Name, v.newChildRow(s.Queue, part.Child, hasHistory))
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
		preview: newPreview(v.hiddenValue(job, value)), Status: status{word, "plain"}, Name: shortened([]byte(name), previewLength),
	}
}

var outcomeTones = map[stream.JobOutcome]string{stream.JobAccepted: "good", stream.JobDied: "bad"}

func outcomeStatus(o stream.JobOutcome) status {
	return status{o.String(), cmp.Or(outcomeTones[o], "plain")}
}

func (v *visit) newChildRow(queue string, child *ops.Child, hasHistory bool) jobListRow {
	row := jobListRow{
		Status: outcomeStatus(child.Outcome), Name: shortened([]byte(child.Name), previewLength),
		Error: string(bytes.TrimSpace(prefixOf([]byte(child.Error), previewLength))),
	}
	// The hook needs the child's record to judge its result, so with a hook only the child's own page shows that.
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
