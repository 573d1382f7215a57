package job

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

// Ticket names an enqueued job. If Duplicate is set, another job had the id, and the ticket names that job.
type Ticket struct {
	stream.Ticket
	// Queue is where Wait and Result look. To use a ticket after a restart, store the stream.Ticket and set Queue again.
	Queue *Queue `json:"-"`
}

// Wait returns nil once the job has durably succeeded. If the job is replaced, Wait waits for the replacement. It does not poll, and the
// end of ctx does not cancel the job. In a handler, use All instead; see stream.Jobs.Wait.
//
// Errors: ErrDead; stream.ErrJobCancelled; stream.ErrUnknownJob if the job has left the history; stream.ErrUnsupported in a share group;
// ctx's.
func (t Ticket) Wait(ctx context.Context) error {
	_, err := Result[struct{}](ctx, t)
	return err
}

// Result waits as Ticket.Wait does, and returns the result of the job's Finish. It returns ErrWrongType if the result does not fit R, or
// if there is none and R cannot be nil. It returns stream.ErrUnknownJob once the job has left the history, even within DedupWindow.
func Result[R any](ctx context.Context, t Ticket) (R, error) {
	if t.Queue == nil {
		var zero R
		return zero, invalid("the ticket has no Queue")
	}
	return resultOf[R](t.Queue.jobs.WaitFor(ctx, t.Ticket))
}

// ResultOf is Result for the job with this id.
func ResultOf[R any](ctx context.Context, q *Queue, id string) (R, error) {
	if err := checkID(q, id); err != nil {
		var zero R
		return zero, err
	}
	return resultOf[R](q.jobs.Wait(ctx, id))
}

func resultOf[R any](ended stream.Job, err error) (result R, _ error) {
	if err == nil {
		err = errorOf(ended.Outcome, ended.LastError)
	}
	if err != nil {
		return result, err
	}

	result, err = decodeOrNone[R](ended.Result)
	if ended.ResultForgotten && !ignoresValue[R]() {
		forgotten := fmt.Errorf("%w: it has succeeded, but has left the history with its result", stream.ErrUnknownJob)
		return result, errors.Join(forgotten, err)
	}
	if err != nil {
		return result, fmt.Errorf("the job has succeeded, but its result: %w", err)
	}
	return result, nil
}

// errorOf returns nil for a success, and otherwise the same kinds of errors as stream.Jobs.Wait.
func errorOf(outcome stream.JobOutcome, lastError string) error {
	switch outcome {
	case stream.JobAccepted:
		return nil
	case stream.JobDied:
		return fmt.Errorf("%w: %s", ErrDead, lastError)
	case stream.JobCancelled, stream.JobReplaced:
		if lastError != "" {
			return fmt.Errorf("%w: %s", stream.ErrJobCancelled, lastError)
		}
		return fmt.Errorf("%w: its outcome is %q", stream.ErrJobCancelled, outcome)
	}
	return fmt.Errorf("%w: its outcome is %q", stream.ErrUnknownJob, outcome)
}
