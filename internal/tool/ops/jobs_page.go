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
	// BusiestKeys returns the keys with the most open jobs.
	BusiestKeys = defineOnJobs("queues.busiest_keys", ReadAll, busiestKeys)
)

// JobPageRequest has the arguments of PageJobs. CountDeadJobs needs only Group and Limit, and BusiestKeys only Group.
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

// BusyKey is a key with its open jobs; see backend.BusyKey.
type BusyKey struct {
	Jobs      int64  `json:"jobs"`
	IsAtLeast bool   `json:"at_least,omitzero"`
	Topic     string `json:"topic"`
	Record    Record `json:"record"` // of one of the jobs
}

func busiestKeys(ctx context.Context, b backendClient, req JobPageRequest, out Out[[]BusyKey]) error {
	found, err := internals.BusiestKeys(ctx, b.jobs(req.Group))
	if err != nil {
		return err
	}
	keys := []BusyKey{}
	for _, key := range found {
		keys = append(keys, BusyKey{key.Jobs, key.IsAtLeast, key.Job.Topic, RecordOf(&key.Job.Record)})
	}
	return out.Send(keys)
}
