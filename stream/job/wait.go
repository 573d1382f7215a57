package job

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// waitNote is the note of Sleep, Await and All.
type waitNote struct {
	Until    time.Time `json:"until,omitzero"`
	Outcome  string    `json:"outcome,omitzero"`
	Children int       `json:"children,omitzero"`
}

// The outcomes of Await. A Sleep that is over has timed out.
const signalled, timedOut = "signal", "timeout"

// beginWait is begin for a call that may suspend the job. The note is zero if there is none yet.
func beginWait(ctx context.Context, verb, name, related string) (c *call, note waitNote, err error) {
	if c, err = begin(ctx, verb, name, related); err != nil {
		return nil, note, err
	}
	if c.isInStep { // the step's function would run again after the wait
		return nil, note, c.fail(invalid("a job cannot wait inside a step"))
	}
	if c.saved == nil {
		return c, note, c.checkLimits()
	}
	if note, err = decodeWaitNote(c.saved); err != nil {
		return nil, note, c.fail(err)
	}
	return c, note, nil
}

func decodeWaitNote(data []byte) (waitNote, error) {
	note, err := decode[waitNote](data, otherCode)
	if err == nil && (note.Children < 0 || note.Children > stream.MaxJobChildren) {
		err = fmt.Errorf("%w: the note counts %d children", ErrWrongType, note.Children)
	}
	return note, err
}

// after returns the time after d, rounded up to the milliseconds in which a queue counts.
func (c *call) after(d time.Duration) time.Time {
	return c.delivery.Now().Add(d).Add(time.Millisecond - 1).Truncate(time.Millisecond).UTC()
}

// Sleep returns nil once d has passed since the job first got here, by Options.WallClock. Until then it returns an error
// that suspends the job, which then uses no worker, no attempt and no slot of its key. Jobs.RunNow does not shorten it.
func Sleep(ctx context.Context, name string, d time.Duration) error {
	c, note, err := beginWait(ctx, "sleep", name, "")
	if err != nil || note.Outcome != "" {
		return err
	}
	if c.saved == nil {
		note.Until = c.after(d)
	}
	// The end is saved too, or a clock that is set back would put a job to sleep that has gone on.
	if !c.delivery.Now().Before(note.Until) {
		note.Outcome = timedOut
	}
	if c.saved == nil || note.Outcome != "" {
		if err := c.save(ctx, note); err != nil {
			return err
		}
	}
	if note.Outcome == "" {
		return c.suspend(note.Until)
	}
	return nil
}

// Await returns the value of the job's Signal with this name, also of one that came earlier. Until there is one, it suspends
// the job as Sleep does. After the timeout it returns ErrNoSignal; 0: no limit, negative: at once. The timeout counts from the first
// call. A signal that comes after it does not count, even if no worker has got to the job since.
//
// The job needs an id, and is dead without one. A signal that does not fit T fails the attempt with ErrWrongType.
func Await[T any](ctx context.Context, name string, timeout time.Duration) (T, error) {
	var zero T
	c, note, err := awaitSignal(ctx, name, timeout)
	switch {
	case err != nil:
		return zero, err
	case note.Outcome == "":
		return zero, c.suspend(note.Until)
	case note.Outcome == timedOut:
		return zero, c.describe(ErrNoSignal)
	}

	signal, _, err := c.delivery.Saved(stream.SignalPrefix + name) // this marks it as read
	if err != nil {
		return zero, c.fail(err)
	}
	value, err := decodeOrNone[T](signal)
	if err != nil {
		return zero, c.fail(err)
	}
	return value, nil
}

// awaitSignal returns the saved note of Await, with its outcome if it has one by now.
func awaitSignal(ctx context.Context, name string, timeout time.Duration) (c *call, note waitNote, err error) {
	a, err := attemptOf(ctx)
	if err != nil {
		return nil, note, err
	}
	now := a.delivery.Now() // a signal that the lookup misses has come after this
	if c, note, err = beginWait(ctx, "await", name, stream.SignalPrefix); err != nil || note.Outcome != "" {
		return c, note, err
	}
	if c.delivery.ID == "" {
		return nil, note, c.fail(fmt.Errorf("%w: no signal can reach a job without a stream.JobID", stream.ErrInvalidRecord))
	}

	isFirst := c.saved == nil
	if isFirst && timeout != 0 {
		note.Until = c.after(max(timeout, 0))
	}
	hasDeadline := !note.Until.IsZero()
	switch signal := c.related; {
	case signal.Value != nil && (isFirst || !hasDeadline || signal.Time <= note.Until.UnixMilli()):
		note.Outcome = signalled
	case signal.Value != nil || isFirst && timeout < 0 || hasDeadline && !now.Before(note.Until):
		note.Outcome = timedOut
	}
	if isFirst || note.Outcome != "" {
		err = c.save(ctx, note)
	}
	return c, note, err
}

// Signal durably gives a value to Await in the open or dead job with this id, as JSON. The first signal of a name counts; a
// later one changes nothing, and is no error. The queue logs one that has another value, and a signal that the job never reads.
//
// Errors: stream.ErrUnknownJob; stream.ErrRecordTooLarge; stream.ErrInvalidRecord; those of stream.Jobs.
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

// Outcome is how a child has ended.
type Outcome[R any] struct {
	// Result is that of the child's Job.Finish, if Err is nil.
	Result R
	// Err is nil if the child has succeeded. Otherwise it matches ErrDead; stream.ErrJobCancelled, for a child that was
	// cancelled or replaced; or stream.ErrUnknownJob, for one that was a duplicate or has been removed.
	Err error
}

// childCheckInterval limits a suspension of All. A repair can lose what the queue knows of a child, and only the parent
// notices that, when it asks for the child.
const childCheckInterval = time.Hour

// All enqueues the records as children of the job, all or none, and returns their outcomes in the same order. Until the last
// has ended, it suspends the job as Sleep does. A child that fails is no error of All, and stops no other.
//
// The records come from Kind.Record, and their topics must be the queue's. Only those of the first call count: later
// attempts ignore theirs, so get a list that may change from a step. A result that does not fit R fails the attempt with
// ErrWrongType. Use struct{} to ignore the results.
func All[R any](ctx context.Context, name string, records ...stream.Record) ([]Outcome[R], error) {
	c, note, err := beginWait(ctx, "all", name, "")
	if err != nil {
		return nil, err
	}
	if c.saved == nil {
		note.Children = len(records)
		children := slices.Clone(records)
		for i := range children {
			children[i].Headers = append(slices.Clip(children[i].Headers), stream.Child(childName(name, i)))
		}
		if err := c.save(ctx, note, children...); err != nil {
			return nil, err
		}
	}

	children, haveEnded, err := c.readChildren(note.Children)
	if err != nil {
		return nil, c.fail(err)
	}
	if !haveEnded {
		return nil, c.suspend(c.after(childCheckInterval))
	}
	outcomes := make([]Outcome[R], len(children))
	for i, child := range children {
		if err := errorOf(child.Outcome, child.Error); err != nil {
			outcomes[i].Err = fmt.Errorf("child %.100q: %w", childName(name, i), err)
		} else if outcomes[i].Result, err = decodeOrNone[R](child.Result); err != nil {
			return nil, c.fail(fmt.Errorf("the result of child %d: %w", i, err))
		}
	}
	return outcomes, nil
}

// childName pads the number, so that the children are listed in their order.
func childName(name string, i int) string { return fmt.Sprintf("%s/%05d", name, i) }

// readChildren asks for every child, even after an open one, so that all that are gone are noticed at once.
func (c *call) readChildren(n int) (children []stream.ChildJob, haveEnded bool, err error) {
	children = make([]stream.ChildJob, n)
	haveEnded = true
	for i := range children {
		child, isKnown, err := c.delivery.Child(childName(c.name, i))
		if err != nil {
			return nil, false, err
		}
		if !isKnown { // a repair has lost it
			child.Outcome = stream.JobRemoved
		}
		haveEnded = haveEnded && child.Outcome != 0
		children[i] = child
	}
	return children, haveEnded, nil
}
