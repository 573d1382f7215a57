package ops

import (
	"context"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// FindJobs searches the jobs of all queues and states for a text. It first sends the jobs whose id is the text, then the jobs whose id
// begins with it, and then the jobs whose key it is. Only the first search has an index, so the caller must limit the time.
var FindJobs = defineOnBackend("queues.find", ReadAll, findJobs)

// FindRequest is the request of FindJobs and FindRows.
type FindRequest struct {
	Text Text `json:"text"`
}

// FoundJob is a job with its queue.
type FoundJob struct {
	Group Text `json:"group"`
	Job
}

var (
	unfinishedStates = cancellation.states
	allStates        = append([]stream.JobState{stream.JobFinished}, unfinishedStates...)
)

var errNoSearchText = refusal("a search needs an id, the beginning of one, or a key")

func findJobs(ctx context.Context, b backendClient, req FindRequest, out Out[FoundJob]) error {
	text := string(req.Text)
	if text == "" {
		return errNoSearchText
	}
	queues, err := b.queuesWithJobs(ctx, out)
	if err != nil {
		return err
	}
	passes := []struct {
		filter stream.JobFilter
		isNew  func(id string) bool // no earlier pass has found it
	}{
		{stream.JobFilter{ID: text}, func(string) bool { return true }},
		{stream.JobFilter{States: allStates, IDPrefix: text}, func(id string) bool { return id != text }},
		{stream.JobFilter{States: allStates, Key: []byte(text)}, func(id string) bool { return !strings.HasPrefix(id, text) }},
	}

	var failed failures
	for _, pass := range passes {
		for _, queue := range queues {
			for job, err := range b.ListJobs(ctx, queue, pass.filter) {
				if err != nil {
					failed.add(fmt.Errorf("queue %s: %w", kafka.Printable(queue), err))
				} else if pass.isNew(job.ID) {
					_ = out.Send(FoundJob{Text(queue), jobOf(&job)}) // a failure ends ctx
				}
				if ctx.Err() != nil {
					return ctx.Err()
				}
			}
		}
	}
	return failed.err()
}
