package pages

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// jobForm is the fields of a search for jobs, as typed.
type jobForm struct {
	Queue, ID, Key, Kind, ErrorText string
	States                          []option
	Others                          []field // filters that only a link can add
}

// option is a choice of a field.
type option struct {
	Value, Label string
	IsSelected   bool
}

// newJobForm returns the form with the filters of the request. state may be 0.
func (v *visit) newJobForm(state stream.JobState) jobForm {
	get := v.typedTerm
	form := jobForm{Queue: v.typed("queue"), ID: get("id"), Key: get("key"), Kind: get("kind"), ErrorText: get("error-text")}
	form.States = []option{{Label: "Open or dead"}}
	for _, j := range jobStates {
		form.States = append(form.States, option{j.state.String(), capitalized(ops.StateWord(j.state)), j.state == state})
	}
	for _, name := range []string{"error", "topic", "partition", "offset"} {
		if value := get(name); value != "" {
			form.Others = append(form.Others, field{Name: name, Label: capitalized(name), Value: value})
		}
	}
	return form
}

// searchForKind returns the address of a search for the jobs of a kind. Among the results of a search, it keeps the filters but the id.
func (v *visit) searchForKind(queue string, state stream.JobState, kind string) string {
	if v.query.Has("search") {
		return v.here("state", state.String(), "kind", kind, "id", "")
	}
	return link("queue", queue, "search", "jobs", "state", state.String(), "kind", kind)
}

type jobSearchScreen struct {
	frame
	Form    jobForm
	Tab     string // the address of the queue, with the state
	Terms   []setting
	Actions []action
	Outcome status
	Mistake string
}

var errPageFull = errors.New("the page is full")

func (v *visit) searchJobs() error {
	form := v.newJobForm(v.state())
	request, terms := v.jobSelection()
	if _, err := v.loadOverview(); err != nil {
		return err
	}
	s := &jobSearchScreen{Title: "Search in " + form.Queue, Section: "queues", Form: form, Terms: terms}
	s.Tab = link("queue", form.Queue, "state", v.query.Get("state"))
	s.Outcome = v.outcome()
	if v.invalid != nil {
		s.Mistake = v.invalid.Error()
		return v.render(http.StatusBadRequest, "job-search", s)
	}
	s.Actions = v.actions(cmp.Or(v.state(), stream.JobDead), " all", v.here("search", ""))
	return v.streamSearch("job-search", s, func() (searchProgress, error) {
		return v.sendJobs("runnel queues jobs", func(ctx context.Context, send func(jobRow) error) error {
			return ops.ListJobs.Run(ctx, v.target, request, func(job ops.Job) error {
				if v.hidesMatch(request, job) {
					return nil
				}
				return send(v.newFoundRow(ctx, request.Group, job))
			})
		})
	})
}

type findScreen struct {
	frame
	Outcome status
	Mistake string
}

// findAnywhere is the search in all processors and queues.
func (v *visit) findAnywhere() error {
	o, err := v.loadOverview()
	if err != nil {
		return err
	}
	s := &findScreen{Title: "Find a job or a key", Find: v.typedTerm("find"), Outcome: v.outcome()}
	text := v.term("find")
	if text == "" {
		s.Mistake = "give an id, the beginning of one, or a key"
		return v.render(http.StatusBadRequest, "find", s)
	}
	return v.streamSearch("find", s, func() (searchProgress, error) {
		ofProcessors := v.findInProcessors(ops.Text(parseKey(s.Find)))
		if o.LogsOnly {
			return searchProgress{Text: ofProcessors + "Jobs were not searched, since only the program knows them."}, nil
		}
		last, err := v.findJobs(text)
		if ofProcessors != "" {
			last.Text = ofProcessors + strings.Replace(last.Text, "The search is", "The search for jobs is", 1)
		}
		return last, err
	})
}

func (v *visit) findJobs(text string) (searchProgress, error) {
	return v.sendJobs("runnel queues find", func(ctx context.Context, send func(jobRow) error) error {
		// The outboxes come first, so that a row which is sent meanwhile is not missed.
		request := ops.FindRequest{Text: ops.Text(text)}
		outboxErr := v.findRows(ctx, request, send)
		if outboxErr == errPageFull {
			return outboxErr
		}
		err := ops.FindJobs.Run(ctx, v.target, request, func(found ops.FoundJob) error {
			if v.hidesText(text, found.Topic, found.Record) {
				return nil
			}
			row := v.newFoundRow(ctx, found.Group, found.Job)
			row.Queue = printableText(found.Group)
			return send(row)
		})
		return cmp.Or(err, outboxErr)
	})
}

// findRows sends the jobs that are still in an outbox.
func (v *visit) findRows(ctx context.Context, request ops.FindRequest, send func(jobRow) error) error {
	err := ops.FindRows.Run(ctx, v.target, request, func(found ops.FoundRow) error {
		if v.hidesText(string(request.Text), found.Topic, found.Record) {
			return nil
		}
		record := v.hidden(found.Topic, found.Record)
		where := fmt.Sprintf("row %d of %s", found.Row, printableText(ops.Text(found.Outbox)))
		row := jobRow{
			Key: shortened(record.Key, previewLength), preview: newPreview(record.Value),
			ID:     cmp.Or(shortened(record.Header(stream.HeaderJobID), stream.MaxJobID), where),
			Kind:   shortened(record.Header(stream.HeaderKind), previewLength),
			Status: status{"in the outbox", "busy"}, When: where, Time: -1, Error: found.Failure,
		}
		if found.Failure != "" {
			row.Status = status{"stuck in the outbox", "bad"}
		}
		return send(row)
	})
	return err
}

// newFoundRow is like newJobRow, but also shows whether a cancelled or replaced job has unfinished undos.
func (v *visit) newFoundRow(ctx context.Context, queue ops.Text, job ops.Job) jobRow {
	row := v.newJobRow(printableText(queue), job)
	if job.Outcome != stream.JobCancelled && job.Outcome != stream.JobReplaced {
		return row
	}
	if v.undoLookups >= v.site.config.Search.Time/4 { // a debounced id may have hundreds of such jobs
		row.Status.Word += ", undos not looked up"
		return row
	}
	defer func(began time.Time) { v.undoLookups += time.Since(began) }(time.Now())

	at := ops.OneJob{Group: queue, Topic: job.Topic, Partition: job.Record.Partition, Offset: job.Record.Offset}
	_ = ops.ShowTimeline.Run(ctx, v.target, at, func(t ops.Timeline) error { // without a timeline, the row stays as it is
		if t.IsBeingUndone {
			row.Status = statusOfUndoing(&t)
		}
		if last := t.Summary.Phrases[len(t.Summary.Phrases)-1]; t.IsBeingUndone && last.Role == ops.RoleError {
			row.Error = string(last.Text)
		}
		return nil
	})
	return row
}

func statusOfUndoing(t *ops.Timeline) status {
	word := t.Job.Word()
	switch {
	case slices.ContainsFunc(t.Undos, func(undo ops.Branch) bool { return undo.State == jobtable.OutcomeDead }):
		return status{word + ", with a dead undo", "bad"}
	case t.Summary.IsFailure:
		return status{word + ", with a failing undo", "bad"}
	}
	return status{word + ", and being undone", "busy"}
}

// hidesText reports whether the program's hook hides the id or the key by which findJobs has found a record.
func (v *visit) hidesText(text, topic string, record ops.Record) bool {
	if v.site.config.Hide == nil {
		return false
	}
	shown := v.hidden(topic, record)
	return string(shown.Key) != text && !bytes.HasPrefix(shown.Header(stream.HeaderJobID), []byte(text))
}

// sendJobs sends each job as it is found. A queue's search does not say how far it is, and cannot be continued, so the page names the
// command that lists the rest.
func (v *visit) sendJobs(command string, search func(_ context.Context, send func(jobRow) error) error) (searchProgress, error) {
	limit := v.site.config.Search.Time
	ctx, cancel := context.WithTimeout(v.ctx(), limit)
	defer cancel()
	found := 0
	progress := func(sequel string) searchProgress {
		return searchProgress{Text: "Found " + formatCount(found, "job") + sequel}
	}

	err := search(ctx, func(row jobRow) error {
		if found == maxResults {
			return errPageFull
		}
		found++
		return v.sendPart(searchPart{Jobs: []jobRow{row}, Progress: progress("")})
	})
	switch {
	case err == errPageFull:
		return progress(", and there are more. '" + command + "' lists all."), nil
	case err != nil && ctx.Err() != nil:
		return progress(" within " + limit.String() + ", and there may be more. '" + command + "' can search for longer."), nil
	case err != nil:
		return progress(""), err
	}
	return progress(". The search is complete."), nil
}

// hidesMatch reports whether the job was found by a key, an id or a kind that the program's hook hides.
func (v *visit) hidesMatch(request ops.JobRequest, job ops.Job) bool {
	if v.site.config.Hide == nil {
		return false
	}
	shown := v.hidden(job.Topic, job.Record)
	hides := func(header string) bool { return !bytes.Equal(shown.Header(header), job.Record.Header(header)) }
	return (request.Key != nil && !bytes.Equal(shown.Key, request.Key)) || (request.ID != "" && hides(stream.HeaderJobID)) ||
		(request.Kind != "" && hides(stream.HeaderKind))
}

// withoutHiddenMatches narrows a request to the jobs for which hidesMatch does not hold.
func (v *visit) withoutHiddenMatches(ctx context.Context, request ops.JobRequest) (ops.JobRequest, error) {
	if v.site.config.Hide == nil || (request.Key == nil && request.ID == "" && request.Kind == "") {
		return request, nil
	}
	visible := kafka.Places{}
	err := ops.ListJobs.Run(ctx, v.target, request, func(job ops.Job) error {
		if job.State != stream.JobFinished && !v.hidesMatch(request, job) {
			visible.Add(stream.TopicPartition{Topic: job.Topic, Partition: job.Record.Partition}, job.Record.Offset)
		}
		return nil
	})
	request.Places = visible
	return request, err
}
