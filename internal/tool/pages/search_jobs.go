package pages

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"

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
	return v.streamSearch("job-search", s, func() (searchProgress, error) { return v.sendJobs(form.Queue, request) })
}

// sendJobs sends each job as it is found. The queue's search does not say how far it is, and cannot be continued.
func (v *visit) sendJobs(queue string, request ops.JobRequest) (searchProgress, error) {
	limit := v.site.config.Search.Time
	ctx, cancel := context.WithTimeout(v.ctx(), limit)
	defer cancel()
	found := 0
	progress := func(sequel string) searchProgress {
		return searchProgress{Text: "Found " + formatCount(found, "job") + sequel}
	}

	err := ops.ListJobs.Run(ctx, v.target, request, func(job ops.Job) error {
		if v.hidesMatch(request, job) {
			return nil
		}
		if found == maxResults {
			return errPageFull
		}
		found++
		return v.sendPart(searchPart{Jobs: []jobRow{v.newJobRow(queue, job)}, Progress: progress("")})
	})
	switch {
	case err == errPageFull:
		return progress(", and there are more. 'runnel queues jobs' lists all."), nil
	case err != nil && ctx.Err() != nil:
		return progress(" within " + limit.String() + ", and there may be more. 'runnel queues jobs' has no limit."), nil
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
