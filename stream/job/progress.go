package job

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/stream"
)

// Progress durably replaces the job's progress with a value, as JSON. ProgressOf reads it. Each call waits for a sync, so report about
// once a second rather than for each item. During a replay, a call that an earlier attempt had already passed does nothing, so the
// progress is not set back. The handler may ignore the error of Progress.
func Progress[T any](ctx context.Context, value T) error {
	a, err := attemptOf(ctx)
	if err != nil {
		return err
	}
	if err := a.decision(); err != nil && !isShielded(ctx) {
		a.mu.Lock()
		stepsGoOn := a.isLettingStepsEnd() // the error could cut them short
		a.mu.Unlock()
		if !stepsGoOn {
			return err
		}
	}

	data, err := a.encodeOutcome("progress", &value)
	if err == nil && !a.isReplaying() {
		err = a.delivery.Save(ctx, callnote.Progress, data)
	}
	if err != nil && !ignoresLostLease(ctx, err) {
		return rejectIfFinal(fmt.Errorf("progress: %w", err))
	}
	return nil
}

// isReplaying reports whether an earlier attempt has saved a call that the handler has not reached yet.
func (a *attempt) isReplaying() bool {
	past, err := a.recall()
	if err != nil {
		return false // the saving reports it
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.mu.isLive && a.mu.calls < past.memory.Reached
}

// ProgressOf returns the last Progress of the open or dead job with this id. ok is false if it has reported none.
//
// Errors: stream.ErrUnknownJob, also for a job that is finished; ErrWrongType; those of stream.Jobs.
func ProgressOf[T any](ctx context.Context, q *Queue, id string) (value T, ok bool, err error) {
	if err := checkID(q, id); err != nil {
		return value, false, err
	}
	backend, err := internals.BackendOfJobs(q.jobs)
	if err != nil {
		return value, false, err
	}
	data, ok, err := backend.JobNote(usercode.OrBackground(ctx), q.config.Group, id, callnote.Progress)
	if !ok {
		return value, false, err
	}
	if value, err = decode[T](data, otherCode); err != nil {
		return value, false, fmt.Errorf("the progress of job %q: %w", id, err)
	}
	return value, true, nil
}

var errNilQueue = invalid("the queue is nil")

func checkID(q *Queue, id string) error {
	switch {
	case q == nil:
		return errNilQueue
	case id == "":
		return fmt.Errorf("%w: the id is empty", stream.ErrUnknownJob)
	}
	return nil
}
