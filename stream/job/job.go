package job

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/usercode"
	"github.com/runnelmq/runnel/stream"
)

// Job is one attempt at a job. The Delivery has its ID, its Attempt and its record.
type Job[A any] struct {
	Args A
	*stream.Delivery

	attempt attempt
}

// Finish accepts the job, keeps its result as JSON and produces the next records, all or nothing; see
// stream.Delivery.Finish. A nil result is none. Finish also works after ctx has ended, since the work is done.
//
// Return its error. If the result or a record is too large, the job is dead with its notes.
func (j *Job[A]) Finish(ctx context.Context, result any, next ...stream.Record) error {
	if err := j.attempt.decision(); err != nil {
		return err
	}
	var value []byte
	var err error
	if result != nil {
		value, err = encode(result)
	}
	if err == nil {
		err = j.Delivery.Finish(context.WithoutCancel(usercode.OrBackground(ctx)), value, next...)
	}
	if err != nil {
		return j.attempt.fail(fmt.Errorf("finish: %w", err))
	}
	return nil
}

// attempt is what the calls of one handler share. Its context carries it.
type attempt struct {
	delivery *stream.Delivery

	mu struct {
		sync.Mutex
		notes       map[string]bool // those that a call has claimed
		failure     error
		isSuspended bool
		until       time.Time // zero: no limit
	}
}

type attemptKey struct{}

func attemptOf(ctx context.Context) (*attempt, error) {
	if a, ok := usercode.OrBackground(ctx).Value(attemptKey{}).(*attempt); ok {
		return a, nil
	}
	return nil, invalid("the context is not that of a handler of package job")
}

// decision returns the error with which the attempt ends, or nil if that is still up to the handler.
func (a *attempt) decision() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.failure == nil && a.mu.isSuspended {
		return stream.Suspend(a.mu.until)
	}
	return a.mu.failure
}

// fail decides the attempt. Otherwise a handler could take a step that was not saved for one that has not happened.
func (a *attempt) fail(err error) error {
	err = rejectIfFinal(err)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.failure == nil || stream.IsRejection(err) && !stream.IsRejection(a.mu.failure) {
		a.mu.failure = err
	}
	return err
}

// rejectIfFinal makes a rejection of an error that each further attempt would get too, after repeating the work.
func rejectIfFinal(err error) error {
	for _, final := range []error{stream.ErrRecordTooLarge, stream.ErrInvalidRecord, stream.ErrUnsupported} {
		if errors.Is(err, final) {
			return stream.Reject(err)
		}
	}
	return err
}

// suspend decides the attempt. If several goroutines wait, the earliest time counts.
func (a *attempt) suspend(until time.Time) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.until.IsZero() || !until.IsZero() && until.Before(a.mu.until) {
		a.mu.until = until
	}
	a.mu.isSuspended = true
	return stream.Suspend(until)
}

// maxName leaves room for a prefix, or for the number of a child, in the name of a note.
const maxName = 1000

// call is one call of Step, Sleep, Await or All.
type call struct {
	*attempt
	verb, name string
	saved      []byte // nil if no earlier attempt has saved the note
}

// begin claims the note of a call, and reads it.
func begin(ctx context.Context, verb, name string) (*call, error) {
	a, err := attemptOf(ctx)
	if err != nil {
		return nil, err
	}
	if err := a.decision(); err != nil {
		return nil, err
	}
	c := &call{attempt: a, verb: verb, name: name}
	if name == "" || len(name) > maxName {
		return nil, c.fail(fmt.Errorf("%w: the name has %d bytes, and needs 1 to %d", stream.ErrInvalidRecord, len(name), maxName))
	}
	if wasClaimed := c.setClaimed(true); wasClaimed {
		return nil, c.fail(invalid("the name is used twice in one attempt"))
	}
	value, ok, err := a.delivery.Saved(c.note())
	if err != nil {
		return nil, c.fail(err)
	}
	if ok {
		c.saved = append([]byte{}, value...)
	}
	return c, nil
}

func (c *call) note() string { return c.verb + ":" + c.name }

func (c *call) setClaimed(isClaimed bool) (was bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.notes == nil {
		c.mu.notes = map[string]bool{}
	}
	was = c.mu.notes[c.note()]
	c.mu.notes[c.note()] = isClaimed
	return was
}

func (c *call) fail(err error) error {
	return c.attempt.fail(fmt.Errorf("%s %.100q: %w", c.verb, c.name, err))
}

// save sets the note. It goes on after ctx has ended, because what it records has happened.
func (c *call) save(ctx context.Context, value any, next ...stream.Record) error {
	data, err := encode(value)
	if err == nil {
		err = c.delivery.Save(context.WithoutCancel(ctx), c.note(), data, next...)
	}
	if err != nil {
		return c.fail(err)
	}
	c.saved = data
	return nil
}
