package pages

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// jobForm is the fields of a search for jobs, as typed.
type jobForm struct {
	Queue, ID, Key, Kind string
	IsFinished           bool // it searches the finished jobs, and no others
}

type jobSearchScreen struct {
	frame
	Form    jobForm
	Terms   []setting
	Actions []action
	Mistake string
}

var errPageFull = errors.New("the page is full")

func (v *visit) searchJobs() error {
	form := jobForm{v.typed("queue"), v.typed("id"), v.typed("key"), v.typed("kind"), v.state() == stream.JobFinished}
	request, terms := v.jobSelection()
	if _, err := v.loadOverview(); err != nil {
		return err
	}
	s := &jobSearchScreen{frame: frame{Title: "Search in " + form.Queue, Section: "queues"}, Form: form, Terms: terms}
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
				return send(v.newJobRow(form.Queue, job))
			})
		})
	})
}

type findScreen struct {
	frame
	Mistake string
}

// findJobs is the search in all queues.
func (v *visit) findJobs() error {
	if _, err := v.loadOverview(); err != nil {
		return err
	}
	s := &findScreen{frame: frame{Title: "Find a job", Section: "queues", Find: strings.TrimSpace(v.typed("find"))}}
	text := fromPrintable(s.Find)
	if text == "" {
		s.Mistake = "give an id, the beginning of one, or a key"
		return v.render(http.StatusBadRequest, "find", s)
	}
	return v.streamSearch("find", s, func() (searchProgress, error) {
		return v.sendJobs("runnel queues find", func(ctx context.Context, send func(jobRow) error) error {
			return ops.FindJobs.Run(ctx, v.target, ops.FindRequest{Text: ops.Text(text)}, func(found ops.FoundJob) error {
				if v.hidesText(text, &found.Job) {
					return nil
				}
				row := v.newJobRow(printableText(found.Group), found.Job)
				row.Queue = printableText(found.Group)
				return send(row)
			})
		})
	})
}

// hidesText reports whether the program's hook hides the id or the key by which findJobs has found a job.
func (v *visit) hidesText(text string, job *ops.Job) bool {
	if v.site.config.Hide == nil {
		return false
	}
	shown := v.hidden(job.Topic, job.Record)
	return string(shown.Key) != text && !bytes.HasPrefix(shown.Header(stream.HeaderJobID), []byte(text))
}

// sendJobs sends each job as it is found. A queue's search does not say how far it is, and cannot be continued, so the page names
// the command that has the rest.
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
	return request.Key != nil && !bytes.Equal(shown.Key, request.Key) || request.ID != "" && hides(stream.HeaderJobID) ||
		request.Kind != "" && hides(stream.HeaderKind)
}

// hidesAnyMatch reports whether hidesMatch holds for one of the selected jobs.
func (v *visit) hidesAnyMatch(ctx context.Context, request ops.JobRequest) (hidesAny bool, _ error) {
	if v.site.config.Hide == nil || request.Key == nil && request.ID == "" && request.Kind == "" {
		return false, nil
	}
	err := ops.ListJobs.Run(ctx, v.target, request, func(job ops.Job) error {
		hidesAny = hidesAny || v.hidesMatch(request, job)
		return nil
	})
	return hidesAny, err
}
