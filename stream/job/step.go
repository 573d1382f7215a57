package job

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

// stepKey marks the context of a step's function. Its value is the attempt.
type stepKey struct{}

// Step calls fn, and durably saves its value under the name. In later attempts it returns that value without calling fn.
// Both times the value has been through JSON, and it has at most stream.MaxJobValue bytes there. ctx is the handler's
// context, or derived from it.
//
// fn runs at least once: a crash before its value is saved repeats it. It is not called after ctx has ended, but its value
// is saved even then, unless the job has been cancelled, replaced or given back. If fn fails, Step returns that error and
// saves nothing, and the name may be used again. fn may call Step, but not Sleep, Await or All.
//
// If T has lost or gained a field since the value was saved, the attempt fails with ErrWrongType. To add a field for
// which the zero value is right in old jobs, tag it `json:",omitzero"`. For other changes, give T an UnmarshalJSON
// method, which then decides alone.
func Step[T any](ctx context.Context, name string, fn func(ctx context.Context) (T, error)) (T, error) {
	var zero T
	c, err := begin(ctx, "step", name)
	if err != nil {
		return zero, err
	}
	if c.saved == nil {
		var value T
		if err = ctx.Err(); err == nil {
			value, err = fn(context.WithValue(ctx, stepKey{}, c.attempt))
		}
		if err != nil {
			c.setClaimed(false)
			return zero, fmt.Errorf("step %.100q: %w", name, err)
		}
		if err := c.save(ctx, &value); err != nil {
			return zero, err
		}
	}
	value, err := decode[T](c.saved, allFields)
	if err != nil {
		return zero, c.fail(err)
	}
	return value, nil
}

const progressNote = "progress"

// Progress durably replaces the job's progress with a value, as JSON. ProgressOf reads it. Each call waits for a sync, so
// report about once a second rather than for each item. Its error does not decide the attempt, and may be ignored.
func Progress[T any](ctx context.Context, value T) error {
	a, err := attemptOf(ctx)
	if err != nil {
		return err
	}
	if err := a.decision(); err != nil {
		return err
	}
	data, err := encode(&value)
	if err == nil {
		err = a.delivery.Save(ctx, progressNote, data)
	}
	if err != nil {
		return rejectIfFinal(fmt.Errorf("progress: %w", err))
	}
	return nil
}

// ProgressOf returns the last Progress of the open or dead job with this id. ok is false if it has reported none.
//
// Errors: stream.ErrUnknownJob, also for a job that is finished; ErrWrongType; those of stream.Jobs.
func ProgressOf[T any](ctx context.Context, q *Queue, id string) (value T, ok bool, err error) {
	if err := checkID(q, id); err != nil {
		return value, false, err
	}
	notes, err := q.jobs.Notes(ctx, id)
	data, ok := notes[progressNote]
	if !ok {
		return value, false, err
	}
	if value, err = decode[T](data, someFields); err != nil {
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
