package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/queue/wait"
)

// Wait returns the job that Get would return, once it is durably finished or dead. If the job is replaced, Wait goes on
// with the one that has replaced it. It does not poll. A job that is dead is no error: look at Job.State.
//
// A handler that waits for a job of its own queue keeps its worker. If all workers have done so for 10 s, the newest wait fails
// with ErrInvalidConfig, and so do further ones at once for a minute. Use a Child instead.
//
// Errors: ErrJobCancelled, together with the job; ErrUnknownJob, also for a job that was finished before the call and is in
// no history (see QueueConfig.KeepFinished), and for one whose record leaves the log. If only its id is still remembered, the
// job has ResultForgotten.
func (j *Jobs) Wait(ctx context.Context, id string) (Job, error) {
	return j.wait(ctx, wait.Ticket{ID: id})
}

// WaitFor is Wait for the job of a ticket, with or without an id. It also returns ErrUnknownJob if another record has the
// ticket's place, and for a record that is aborted or turns out to be a duplicate.
func (j *Jobs) WaitFor(ctx context.Context, t Ticket) (Job, error) {
	return j.wait(ctx, wait.Ticket{ID: t.ID, At: new(t.place()), Timestamp: t.UnixMilli, Checksum: t.Checksum})
}

func (j *Jobs) wait(ctx context.Context, t wait.Ticket) (Job, error) {
	if err := j.check(); err != nil {
		return Job{}, err
	}
	return j.backend().WaitForJob(usercode.OrBackground(ctx), j.queue, t)
}
