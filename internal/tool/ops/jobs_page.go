package ops

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// Operations on a queue whose cost does not grow with its jobs.
var (
	// PageJobs returns one page of the jobs in a state. It sends its result also before an error.
	PageJobs = defineOnJobs("queues.page", ReadAll, pageJobs)
	// CountDeadJobs counts the dead jobs by the kind of their errors.
	CountDeadJobs = defineOnJobs("queues.count_dead", ReadAll, countDeadJobs)
)

// JobPageRequest has the arguments of PageJobs. CountDeadJobs needs only Group and Limit.
type JobPageRequest struct {
	Group Text            `json:"group"`
	State stream.JobState `json:"state,omitzero"`
	From  string          `json:"from,omitzero"`
	Limit int             `json:"limit"`
}

// JobPage is the result of PageJobs.
type JobPage struct {
	Jobs []Job  `json:"jobs"`
	Next string `json:"next,omitzero"`
}

func pageJobs(ctx context.Context, b backendClient, req JobPageRequest, out Out[JobPage]) error {
	jobs, next, err := b.jobs(req.Group).Page(ctx, req.State, req.From, req.Limit)
	page := JobPage{Next: next}
	for i := range jobs {
		page.Jobs = append(page.Jobs, jobOf(&jobs[i]))
	}
	return cmp.Or(out.Send(page), err)
}

// DeadCount is the number of dead jobs whose last errors are of one kind.
type DeadCount struct {
	ErrorKind Text `json:"error_kind"`
	Jobs      int  `json:"jobs"`
}

func countDeadJobs(ctx context.Context, b backendClient, req JobPageRequest, out Out[[]DeadCount]) error {
	found, err := internals.CountDead(ctx, b.jobs(req.Group), req.Limit)
	if err != nil {
		return err
	}
	counts := []DeadCount{}
	for _, c := range found {
		counts = append(counts, DeadCount{Text(c.ErrorKind), c.Jobs})
	}
	return out.Send(counts)
}
