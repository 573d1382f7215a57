package ops

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/stream"
)

// A dead job frees its id. If another job of that id has succeeded since, bringing the dead one back does the work a second time.

// staysDead reports whether RunNow with this filter leaves out a job, since a later job has done its work.
func staysDead(job *stream.Job, f *stream.JobFilter) bool {
	filter := query.Filter{Offset: f.Offset}
	return job.HasLaterSuccess && !filter.RepeatsWork()
}

// hasLaterSuccess returns that field of the job, or false if it cannot be read.
func (r *repair) hasLaterSuccess(ctx context.Context) bool {
	for job := range r.jobs(r.queue).List(ctx, filterAt(r.job.Ref().place())) {
		return job.HasLaterSuccess
	}
	return false
}

// isRepeat reports whether the job would come back although another job of its id has succeeded since it died.
func (r *repair) isRepeat(ctx context.Context) bool {
	if !r.hasLaterSuccess(ctx) {
		return false
	}
	holder, _ := r.jobs(r.queue).Get(ctx, string(r.job.ID))
	return holder.Outcome != stream.JobAccepted || r.now().Sub(holder.Ended) >= r.info.DedupWindow // or else that blocks the id
}

// hasDeadTwin reports whether the job is dead, and another dead job has the same id.
func (r *repair) hasDeadTwin(ctx context.Context) bool {
	if r.job.State != stream.JobDead || r.job.ID == "" {
		return false
	}
	for other, err := range r.jobs(r.queue).List(ctx, stream.JobFilter{ID: string(r.job.ID), States: onlyDead}) {
		if err == nil && placeOf(&other) != r.job.Ref().place() {
			return true
		}
	}
	return false
}

// undosSearchTime limits the time of holdsUndos.
const undosSearchTime = 2 * time.Second

// holdsUndos reports whether any job of a queue is known to have an undo. It also returns true if the search runs out of time.
func holdsUndos(ctx context.Context, b backendClient, queue Text) bool {
	ctx, cancel := context.WithTimeout(ctx, undosSearchTime)
	defer cancel()
	for page := (query.UndoPage{}); !page.IsLast; {
		var err error
		if page, err = b.PageUndos(ctx, string(queue), page.Next); err != nil {
			return ctx.Err() != nil
		}
		if len(page.Undos) > 0 {
			return true
		}
	}
	return false
}
