package job

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/stream"
)

// maxName leaves room for a prefix, or for the number of a child, in the name of a note.
const maxName = 1000

// stepKey marks the context of a step's function. Its value is the call of the outermost step.
type stepKey struct{}

// call is one call of Try, Sleep, Await, Receive, All or Undo.
type call struct {
	*attempt
	verb, name string
	note       string // the name of its note
	position   int64  // see client.Note
	began      int64  // see client.Note
	isInStep   bool
	outerStep  *call // the outermost step that it is inside; nil if there is none, or if it was not given that step's context
	// isInShieldedStep says that it has begun inside a shielded step.
	isInShieldedStep bool
	isRunning        bool // it counts in attempt.mu.running, which guards it
	hasSaved         bool // it has begun to save a note
	runsInOldJobs    bool // see Retry
	isAfterUndo      bool // the last call of its goroutine was an Undo

	saved    []byte // nil while it has no note
	failures []byte // the note of its failures, for a step that has no value
}

// begin reserves the note of a call, and reads it. Unless begin returns an error, the caller must call end.
func begin(ctx context.Context, verb, name string, runsInOldJobs bool) (*call, error) {
	a, err := attemptOf(ctx)
	if err != nil {
		return nil, err
	}
	c := a.newCall(ctx, verb, name)
	c.runsInOldJobs = runsInOldJobs
	if err := c.admit(ctx); err != nil {
		c.awaitRunningSteps(err)
		return nil, err
	}
	return c, nil
}

func (a *attempt) newCall(ctx context.Context, verb, name string) *call {
	c := &call{attempt: a, verb: verb, name: name, note: callnote.Name(verb, name)}
	if step, ok := ctx.Value(stepKey{}).(*call); ok && step.attempt == a {
		c.isInStep = true
		c.outerStep = step
		c.isInShieldedStep = isShielded(ctx)
	}
	return c
}

// admit returns an error unless the call may do its work.
func (c *call) admit(ctx context.Context) error {
	if err := c.decisionForCall(); err != nil {
		return err
	}
	if c.name == "" || len(c.name) > maxName {
		return c.fail(fmt.Errorf("%w: the name has %d bytes, and needs 1 to %d", stream.ErrInvalidRecord, len(c.name), maxName))
	}
	if _, err := c.recall(); err != nil {
		return c.fail(err)
	}
	if !c.reserve() {
		return c.fail(invalid("the name is used twice in one attempt"))
	}
	c.isAfterUndo = c.takeUndoMark()
	if c.watcher != nil {
		if err := c.watcher.enter(c); err != nil {
			return err
		}
	}
	if hasEffect := c.verb == callnote.Step || c.verb == callnote.All; hasEffect && c.isNew() && !c.runsInOldJobs {
		if err := c.checkNewStep(ctx); err != nil {
			return err
		}
	}

	// A step that a failed sibling has cancelled does not run, and does not show that the handler has moved past a failure.
	if c.isNew() && (c.verb != callnote.Step || ctx.Err() == nil) {
		return c.markFailuresPassed(ctx)
	}
	return nil
}

// end passes the call's error through the watcher, and delays an error while other steps have to end first. Defer it after begin.
func (c *call) end(err *error) {
	if c.watcher != nil {
		*err = c.watcher.leave(c, *err)
	}
	if *err != nil {
		c.awaitRunningSteps(*err)
	}
}

// reserve reads the notes of the call, and reports whether its name was free. A replay leaves out the calls inside a step, so those get
// no position of their own.
func (c *call) reserve() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	var isTaken bool
	if i := c.past.find(c.note); i >= 0 {
		isTaken = c.reserveSaved(i)
	} else {
		isTaken = c.reserveUnsaved()
	}
	if isTaken {
		return false
	}
	if !c.isInStep {
		c.mu.calls++
	}
	c.position = c.mu.calls
	if c.runsInOldJobs && !c.isInStep {
		c.mu.insertedSteps++
	}
	c.mu.isLive = c.mu.isLive || c.isNew()
	return true
}

// reserveSaved marks a saved note as replayed, reads it, and reports whether another call had taken it. It uses no map, since a long
// workflow replays thousands of calls after each wait. The caller must hold mu.
func (c *call) reserveSaved(note int) (isTaken bool) {
	if c.mu.isReplayed == nil {
		c.mu.isReplayed = make([]bool, len(c.past.memory.Notes))
	}
	isTaken = c.mu.isReplayed[note]
	c.mu.isReplayed[note] = true
	c.saved = c.past.memory.Notes[note].Value
	return isTaken
}

// reserveUnsaved reserves the name of a call that has no note, and reads the saved failures of a step. The caller must hold mu.
func (c *call) reserveUnsaved() (isTaken bool) {
	if c.mu.notes == nil {
		c.mu.notes = map[string]bool{}
	}
	isTaken = c.mu.notes[c.note]
	c.mu.notes[c.note] = true
	if c.verb == callnote.Step && len(c.past.memory.Notes) > 0 {
		c.failures = c.past.note(callnote.Name(callnote.Try, c.name))
	}
	return isTaken
}

// isNew reports whether the call has no note.
func (c *call) isNew() bool { return c.saved == nil && c.failures == nil && !c.hasSaved }

// isInOrder reports whether the call is on the handler's own goroutine, outside any step.
func (c *call) isInOrder() bool {
	return !c.isInStep && usercode.CalledBy(handlerFunction) && !usercode.CalledBy(stepFunction)
}

// isInner reports whether the call is inside a step, even if it has not been given that step's context.
func (c *call) isInner() bool {
	c.mu.Lock()
	runsBesideAStep := c.mu.running > 1
	c.mu.Unlock()
	return c.isInStep || (runsBesideAStep && usercode.CalledBy(stepFunction))
}

func (c *call) describe(err error) error { return fmt.Errorf("%s %.100q: %w", c.verb, c.name, err) }

func (c *call) fail(err error) error { return c.attempt.fail(c.describe(err)) }

// checkLimits fails the attempt if the job's notes have reached their limit in number or bytes, and warns from half of the limit on. Call
// it before the work of a new call: when a step saves its note, it has already had its effect.
func (c *call) checkLimits() error {
	m := c.past.memory
	c.mu.Lock()
	m.Count += c.mu.saved.notes
	m.Bytes += c.mu.saved.bytes
	c.mu.Unlock()
	switch {
	case m.Count >= stream.MaxJobNotes:
		return c.fail(fmt.Errorf("%w: the job has %d notes, which is the limit; %s", stream.ErrRecordTooLarge, m.Count, nextRoundAdvice))
	case m.Bytes >= stream.MaxJobNoteBytes:
		return c.fail(fmt.Errorf("%w: the notes of the job have reached the limit of %d bytes; %s", stream.ErrRecordTooLarge,
			stream.MaxJobNoteBytes, nextRoundAdvice))
	case m.Count >= stream.MaxJobNotes/2 || m.Bytes >= stream.MaxJobNoteBytes/2:
		c.warnOfLimits(m.Count, m.Bytes)
	}
	return nil
}

const nextRoundAdvice = "Continue drops all but its undos, and Finish with a record for its next round drops those too"

func (c *call) warnOfLimits(notes, bytes int64) {
	c.mu.Lock()
	isFirst := !c.mu.hasWarnedOfLimits
	c.mu.hasWarnedOfLimits = true
	c.mu.Unlock()
	if isFirst {
		c.queue.logger.Warn("job has used over half of its notes, and dies at their limit; "+nextRoundAdvice,
			c.logAttrs("notes", notes, "bytes", bytes)...)
	}
}

// save sets the call's note.
func (c *call) save(ctx context.Context, value any, next ...stream.Record) error {
	if err := c.saveWith(ctx, client.Note{}, value, next...); err != nil {
		return c.fail(err)
	}
	return nil
}

// saveWith is save for a note that has further fields. Its error does not decide the attempt.
func (c *call) saveWith(ctx context.Context, note client.Note, value any, next ...stream.Record) (err error) {
	note.Name = c.note
	if note.Value, err = c.encodeNote(value); err != nil {
		return err
	}
	return c.saveNote(ctx, note, &c.saved, next...)
}

// minEncodeDelay keeps a delay of 0 from becoming a busy loop.
const minEncodeDelay = 10 * time.Millisecond

// encodeNote encodes the value of a note. It waits out a passing error for as long as the attempt lasts, since a step has had its effect
// by now, and another attempt would repeat it.
func (c *call) encodeNote(value any) ([]byte, error) {
	for {
		data, err := encodeUnchecked(value)
		if err == nil && c.verb == callnote.Step {
			err = c.checkStep(value, data)
		}
		if !isPassing(err) {
			return data, err
		}
		delay, _ := stream.DelayOf(err)
		if !chans.Sleep(c.ctx, max(delay, minEncodeDelay)) {
			return nil, err
		}
	}
}

// saveNote stores a note even after ctx has ended, because what it records has happened. saved holds the note's old value, and gets the
// new one.
func (c *call) saveNote(ctx context.Context, note client.Note, saved *[]byte, next ...stream.Record) error {
	ctx = context.WithoutCancel(ctx)
	next, err := c.queue.choosePartitions(ctx, next)
	if err != nil {
		return err
	}
	note.Position = c.position
	note.Build = c.buildToSave(ctx)
	note.Began = c.began
	note.IsInner = c.isInner()
	note.IsFirst = c.isNew()
	// Another goroutine may have yet to come to the step that was interrupted.
	note.SettlesDoubt = c.past.memory.WasInterrupted && c.isSequential()
	c.hasSaved = true
	c.mu.Lock()
	c.mu.isLive = true
	c.mu.Unlock()
	err = c.whenThereIsRoom(func() error { return internals.SaveNote(ctx, c.delivery, note, next) })
	if err != nil && !ignoresLostLease(ctx, err) {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if *saved == nil {
		c.mu.saved.notes++
		c.mu.saved.bytes += int64(len(note.Name))
	}
	c.mu.saved.bytes += int64(len(note.Value) - len(*saved))
	*saved = note.Value
	return nil
}

// valueOf returns the saved value of a step.
func valueOf[T any](c *call) (T, error) {
	value, err := decode[T](c.saved, sameCode)
	if err != nil {
		return value, c.fail(err)
	}
	return value, nil
}
