package job

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// maxName leaves room for a prefix, or for the number of a child, in the name of a note.
const maxName = 1000

// stepKey marks the context of a step's function. Its value is the attempt.
type stepKey struct{}

// call is one call of Try, Step, Sleep, Await or All.
type call struct {
	*attempt
	verb, name string
	position   int64 // see client.Note
	isInStep   bool
	isRunning  bool // it counts in attempt.mu.running, which guards it

	memory  client.Memory
	saved   []byte              // nil if no earlier attempt has saved the note
	related client.RecalledNote // see begin
}

// begin reserves the note of a call, and reads it. If related is not "", it also reads the note with that prefix and the same name.
func begin(ctx context.Context, verb, name, related string) (*call, error) {
	a, err := attemptOf(ctx)
	if err != nil {
		return nil, err
	}
	c := &call{attempt: a, verb: verb, name: name, isInStep: ctx.Value(stepKey{}) == a}
	if err := c.decisionAfterSteps(); err != nil {
		return nil, err
	}
	if name == "" || len(name) > maxName {
		return nil, c.fail(fmt.Errorf("%w: the name has %d bytes, and needs 1 to %d", stream.ErrInvalidRecord, len(name), maxName))
	}
	if !c.reserve() {
		return nil, c.fail(invalid("the name is used twice in one attempt"))
	}

	if err := c.recall(related); err != nil {
		return nil, c.fail(err)
	}
	// A step that a failed sibling has cancelled does not run, and says nothing of where the handler is going.
	if c.isNew(related) && (verb != stepVerb || ctx.Err() == nil) {
		if err := a.goPastFailures(ctx); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (c *call) note() string { return c.verb + ":" + c.name }

// reserve reports whether the note was free. A replay leaves out the calls inside a step, and the repeats of a Step that
// has failed, so those get no position of their own.
func (c *call) reserve() bool {
	c.warnIfStepFailed(c.note())
	c.mu.Lock()
	defer c.mu.Unlock()
	isTaken, hasFailed := c.mu.notes[c.note()]
	if isTaken {
		return false
	}
	if c.mu.notes == nil {
		c.mu.notes = map[string]bool{}
	}
	c.mu.notes[c.note()] = true
	if !c.isInStep && !hasFailed {
		c.mu.calls++
	}
	c.position = c.mu.calls
	return true
}

func (c *call) recall(related string) (err error) {
	names := []string{c.note()}
	mayHaveRelated := related != "" && (related != tryPrefix || !c.beganWithoutNotes())
	if mayHaveRelated {
		names = append(names, related+c.name)
	}
	if c.memory, err = internals.Recall(c.delivery, names...); err != nil {
		return err
	}
	c.saved = c.memory.Notes[0].Value
	if mayHaveRelated {
		c.related = c.memory.Notes[1]
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.memory = cmp.Or(c.mu.memory, &c.memory)
	c.mu.isLive = c.mu.isLive || c.isNew(related)
	return nil
}

// beganWithoutNotes reports whether it is known that no earlier attempt has left a note. That saves each step a read.
func (c *call) beganWithoutNotes() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.memory != nil && c.mu.memory.Count == 0
}

// isNew reports whether no earlier attempt has left a note of the call.
func (c *call) isNew(related string) bool {
	return c.saved == nil && (related != tryPrefix || c.related.Value == nil)
}

func (c *call) describe(err error) error { return fmt.Errorf("%s %.100q: %w", c.verb, c.name, err) }

func (c *call) fail(err error) error { return c.attempt.fail(c.describe(err)) }

// checkLimits precedes the first note of a call. Afterwards would be too late for a step, which has had its effect then.
func (c *call) checkLimits() error {
	m := &c.memory
	switch {
	case m.Count >= stream.MaxJobNotes:
		return c.fail(fmt.Errorf("%w: the job has %d notes, which is the limit; %s", stream.ErrRecordTooLarge, m.Count, nextRoundAdvice))
	case m.Bytes >= stream.MaxJobNoteBytes:
		return c.fail(fmt.Errorf("%w: the notes of the job have reached the limit of %d bytes; %s", stream.ErrRecordTooLarge,
			stream.MaxJobNoteBytes, nextRoundAdvice))
	case m.Count >= stream.MaxJobNotes/2 || m.Bytes >= stream.MaxJobNoteBytes/2:
		c.warnOfLimits()
	}
	return nil
}

const nextRoundAdvice = "a long workflow has to Finish with a record for its next round, which begins without notes"

func (c *call) warnOfLimits() {
	c.mu.Lock()
	isFirst := !c.mu.hasWarnedOfLimits
	c.mu.hasWarnedOfLimits = true
	c.mu.Unlock()
	if isFirst {
		c.queue.logger.Warn("job has used over half of its notes, and dies at their limit; "+nextRoundAdvice,
			c.logAttrs("notes", c.memory.Count, "bytes", c.memory.Bytes)...)
	}
}

// save sets the call's note.
func (c *call) save(ctx context.Context, value any, next ...stream.Record) error {
	data, err := encodeCompactly(value)
	if err == nil {
		err = c.saveNote(ctx, c.note(), data, next...)
	}
	if err != nil {
		return c.fail(err)
	}
	c.saved = data
	return nil
}

// saveNote goes on after ctx has ended, because what it records has happened.
func (c *call) saveNote(ctx context.Context, name string, value []byte, next ...stream.Record) error {
	ctx = context.WithoutCancel(ctx)
	next, err := c.queue.choosePartitions(ctx, next)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.mu.isLive = true
	c.mu.Unlock()

	// Another goroutine may have yet to come to the step that was interrupted.
	note := client.Note{Name: name, Value: value, Position: c.position, SettlesDoubt: c.memory.WasInterrupted && c.isSequential()}
	return c.whenThereIsRoom(func() error { return internals.SaveNote(ctx, c.delivery, note, next) })
}

// valueOf returns the saved value of a step.
func valueOf[T any](c *call) (T, error) {
	value, err := decode[T](c.saved, sameCode)
	if err != nil {
		return value, c.fail(err)
	}
	return value, nil
}
