package job

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/stream"
)

// Await returns the value of the job's Signal with this name, even if the signal came before the call. Until the signal arrives, Await
// suspends the job as Sleep does. After the timeout it returns ErrNoSignal; 0: no limit, negative: at once. The timeout counts from the
// first call. Signal refuses a signal after the timeout, even if no worker has run the job since.
//
// The job needs an id, and is dead without one. A signal that does not fit T fails the attempt with ErrWrongType.
func Await[T any](ctx context.Context, name string, timeout time.Duration) (value T, err error) {
	c, note, err := beginWait(ctx, callnote.Await, name)
	if err != nil {
		return value, err
	}
	defer c.end(&err)
	var signal []byte
	switch note.Outcome {
	case "":
		if signal, err = c.takeSignal(ctx, &note, timeout); err != nil {
			return value, err
		}
	case callnote.Signalled:
		if signal, err = c.past.takenSignal(name); err != nil {
			return value, c.fail(err)
		}
	}
	if note.Outcome != callnote.Signalled {
		return value, c.withoutArrival(note)
	}
	if value, err = decodeOrNone[T](signal); err != nil {
		return value, c.fail(err)
	}
	return value, nil
}

// takeSignal saves the note of Await, with its outcome if it has one by now. It returns the signal, if that is the outcome.
func (c *call) takeSignal(ctx context.Context, note *callnote.Wait, timeout time.Duration) ([]byte, error) {
	isFirst := c.saved == nil
	signal, err := c.look(note, timeout, c.past.source.PeekSignal, c.name)
	if err == nil && isFirst && note.Outcome == callnote.TimedOut {
		// The queue refuses signals only once it has the note. One that it has accepted until then has to count.
		if err := c.save(ctx, *note); err != nil {
			return nil, err
		}
		if signal, err = c.past.source.PeekSignal(c.name); err == nil && signal.Value == nil {
			return nil, nil
		}
	}
	if err == nil && signal.Value != nil {
		note.Outcome = callnote.Signalled
		_, _, err = c.past.source.Saved(kafka.SignalPrefix + c.name) // this marks it as read, which a replay does not
	}
	if err != nil {
		return nil, c.fail(err)
	}
	return signal.Value, c.saveIfChanged(ctx, *note)
}

// look returns the signal or the message for a call that waits, if one has come in time. Otherwise it brings the note up to date.
func (c *call) look(
	note *callnote.Wait, timeout time.Duration, peek func(string) (client.Arrival, error), name string,
) (client.Arrival, error) {
	if c.delivery.ID == "" {
		return client.Arrival{}, fmt.Errorf("%w: no signal or message can reach a job without a stream.JobID", stream.ErrInvalidRecord)
	}
	now := c.now() // what the lookup misses has come after this
	arrival, err := peek(name)
	if err != nil {
		return client.Arrival{}, err
	}

	isFirst := c.saved == nil
	if isFirst && timeout != 0 {
		note.Until = c.after(max(timeout, 0))
	}
	hasDeadline := !note.Until.IsZero()
	switch {
	case arrival.Value != nil && (isFirst || !hasDeadline || arrival.Time <= note.Until.UnixMilli()):
		return arrival, nil
	case arrival.Value != nil || (isFirst && timeout < 0) || (hasDeadline && !now.Before(note.Until)):
		note.Outcome = callnote.TimedOut
	}
	return client.Arrival{}, nil
}

// saveIfChanged saves the note of a wait that has just begun or ended.
func (c *call) saveIfChanged(ctx context.Context, note callnote.Wait) error {
	if c.saved != nil && note.Outcome == "" {
		return nil
	}
	return c.save(ctx, note)
}

// withoutArrival returns the error of a wait for which nothing has come.
func (c *call) withoutArrival(note callnote.Wait) error {
	if note.Outcome == "" {
		return c.suspend(note.Until)
	}
	return c.describe(ErrNoSignal)
}

// Signal durably sends a value, as JSON, to the Await with this name in the open or dead job with this id. Only the first signal of a
// name counts, until the job calls Job.Continue. A repeat with the same value is no error. The queue logs a signal that the job never
// reads.
//
// Errors: stream.ErrSignalRefused if the value differs from the first, or the Await has timed out; stream.ErrUnknownJob;
// stream.ErrRecordTooLarge; stream.ErrInvalidRecord; those of stream.Jobs.
func Signal[T any](ctx context.Context, q *Queue, id, name string, value T) error {
	if err := checkID(q, id); err != nil {
		return err
	}
	data, err := encode(&value)
	if err != nil {
		return fmt.Errorf("signal %.100q: %w", name, err)
	}
	return q.jobs.Signal(ctx, id, name, data)
}
