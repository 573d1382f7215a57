package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/queue/wait"
)

// Wait blocks until the job that Get would return is durably finished or dead, and returns it. If the job is replaced, Wait
// continues with the job that replaced it. Wait does not poll. A dead job is not an error, so check Job.State.
//
// A handler that waits for a job of its own queue keeps its worker busy, which can deadlock the queue. If all workers have been
// in such waits for 10 s, the newest wait fails with ErrInvalidConfig. For the next minute, further such waits fail at once. Use
// a Child instead.
//
// Errors: ErrJobCancelled, together with the job; ErrUnknownJob, also for a job that was finished before the call and is not in
// the history (see QueueConfig.KeepFinished), and for a job whose record is removed from the log. If the queue remembers only the
// job's id, Wait returns the job with ResultForgotten set.
func (j *Jobs) Wait(ctx context.Context, id string) (Job, error) {
	return j.wait(ctx, wait.Ticket{ID: id})
}

// WaitFor is like Wait, but takes a ticket, so the job needs no id. It also returns ErrUnknownJob if another record is now at the
// ticket's offset, or if the record is aborted or turns out to be a duplicate.
func (j *Jobs) WaitFor(ctx context.Context, t Ticket) (Job, error) {
	return j.wait(ctx, wait.Ticket{ID: t.ID, At: new(t.place()), Timestamp: t.UnixMilli, Checksum: t.Checksum})
}

func (j *Jobs) wait(ctx context.Context, t wait.Ticket) (Job, error) {
	if err := j.check(); err != nil {
		return Job{}, err
	}
	return j.backend().WaitForJob(usercode.OrBackground(ctx), j.queue, t)
}
