package job

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/stream"
)

// Undo durably registers the jobs that reverse the next step. If the job is cancelled or replaced, the queue enqueues each of its undos
// once, after the handler and the cancelled children have ended. The undos of the last call go first, and each waits until the one before
// has succeeded. The job's parent and the next job with its id wait for them all.
//
// Call Undo before the step, since a crash may come between the step's effect and its note. So the undos also run if the step has failed
// or never run. Put the step's Token into their records, so that they can find its effect. The step sees a cancel only after
// QueueConfig.DrainTimeout; see Retry.RunToEnd. A timeout or a crash can still cut it short, so the service that it calls must refuse a
// token that it has undone.
//
//   - No undo runs when the job succeeds, enqueues a next round with Finish, dies, or is removed. A child that succeeds hands its undos to
//     its parent, or runs them if the parent has been cancelled meanwhile.
//   - If the next call is All, the undos reverse its children. They then free the ids of those children, despite DedupWindow.
//   - An undo is late if a later job with its workflow's id has not waited for it, so it could reverse that job's work. A late undo runs
//     only if its record contains a token, and does not otherwise contain the id. Any other is held for an operator; see
//     stream.QueueConfig.HoldLateUndos.
//   - A dead undo, or one that its topic refuses, is logged and blocks the remaining undos. Run it again, or cancel it by its kind.
//
// The records come from Kind.Record, have at most 1 MiB together, and their topics must be the queue's. Only the records of the first
// attempt count. Return the error of Undo.
func Undo(ctx context.Context, name string, records ...stream.Record) (err error) {
	c, err := begin(ctx, callnote.Undo, name, false)
	if err != nil {
		return err
	}
	defer c.end(&err)
	steps := c.takeTokens()
	c.noteUndo()
	switch {
	case c.isInStep:
		return c.fail(invalid("it has to come before the step, and not inside it"))
	case c.saved != nil:
		if r, ok := c.watcher.(*rehearsal); ok {
			r.replayUndo(c.saved, records)
		}
		return nil
	}
	if err := c.checkLimits(); err != nil {
		return err
	}
	note := callnote.Undos{Jobs: len(records), Steps: steps, IsHandled: c.queue.handlesAll(records)}
	if err := c.saveWith(ctx, client.Note{IsUndo: true}, note, records...); err != nil {
		return c.fail(err)
	}
	return nil
}

// handlesAll reports whether this program has a handler for the kind of each record.
func (q *Queue) handlesAll(records []stream.Record) bool {
	return !slices.ContainsFunc(records, func(r stream.Record) bool { return !q.handles(kindOf(r.Headers)) })
}

// maxTokens limits attempt.mu.tokens, which would otherwise keep growing in a handler that never calls Undo.
const maxTokens = 16

// noteToken records that the handler has asked for the token of a step. The next Undo may be for that step, and a rewind must then not
// give the step another token.
func (a *attempt) noteToken(step string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(step) <= maxName && !slices.Contains(a.mu.tokens, step) {
		a.mu.tokens = append(a.mu.tokens[max(len(a.mu.tokens)+1-maxTokens, 0):], step)
	}
}

func (a *attempt) takeTokens() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	steps := a.mu.tokens
	a.mu.tokens = nil
	return steps
}

// Abort returns the error with which a handler, or the function of a step, cancels its own job as stream.Jobs.CancelTree does: the
// descendants are cancelled, and the undos run. The parent and the callers of Wait get stream.ErrJobCancelled with the text of the
// reason. The error may be wrapped further. In a share group it is stream.Reject.
func Abort(reason error) error { return kafka.Abort(usercode.SafeError(reason)) }
