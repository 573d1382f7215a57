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

// Undo durably says which jobs reverse the step that follows. If the handler's job is cancelled or replaced, the queue enqueues the
// records of all its calls of Undo exactly once: those of the last call first, and each after the success of the one before. That
// begins when the handler and the cancelled children have ended, and needs no code of the handler.
//
// Call it before the step, since a crash may come between the step's effect and its note. So its jobs also run if the step has failed
// or never run. Give them the step's Token, by which they find the effect if there is one, and give the step Retry.RunToEnd. A
// timeout or a crash can still cut it short, which is logged. So the service must also refuse a later call with a token that it has undone.
//
//   - Success, a next round from Finish, death and QueueConfig.KeepDead undo nothing. A child that succeeds hands its undos to its
//     parent. If that has been cancelled or replaced meanwhile, they run at once. The next job of the parent's id may be running
//     or done by then, so the undos of a child need a Token.
//   - Of the dead jobs of an id that it selects, stream.Jobs.RunNow brings back the last. It replaces the others, whose undos run first. If a later
//     job of the id is open or may have succeeded, an undo could reverse that one's work. Then only those run that have a token: their
//     record contains one, or the handler's own goroutine has called Token since its last Undo. So never note an undo that goes by the
//     id right after a call of Token. The children of such a job that succeed later also run only the undos with a token.
//   - A dropped undo is logged, unless its workflow or its round has succeeded. The log has ten such lines a minute, each with ten
//     names, and counts the rest. The timeline has a job's last 200, for QueueConfig.KeepFinished and while the disk has room. Undos
//     that go with their topic or queue, or with SetOffsets, get one line for each partition and no timeline.
//   - A dead undo holds back the others, until it is run again, cancelled, or dismissed after KeepDead. So does one that its
//     topic refuses, such as for its size, until the topic's settings are changed. Both are logged.
//   - The next job of the id starts, and a parent learns of the end, only after the job's last undo. Neither waits for the children that
//     go on.
//
// The records come from Kind.Record, have at most 1 MiB together, and their topics must be the queue's. Only those of the first attempt
// count. Return the error.
func Undo(ctx context.Context, name string, records ...stream.Record) (err error) {
	c, err := begin(ctx, callnote.Undo, name)
	if err != nil {
		return err
	}
	defer c.end(&err)
	steps := c.takeTokens()
	c.mu.Lock()
	c.mu.hasUndos = true
	c.mu.Unlock()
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
	note := callnote.Undos{Jobs: len(records), Steps: steps, IsInBranch: !c.isInOrder(), IsHandled: c.queue.handlesAll(records)}
	if err := c.saveWith(ctx, client.Note{IsUndo: true}, note, records...); err != nil {
		return c.fail(err)
	}
	return nil
}

// handlesAll reports whether this program has a handler for the kind of each record.
func (q *Queue) handlesAll(records []stream.Record) bool {
	return !slices.ContainsFunc(records, func(r stream.Record) bool { return !q.handles(kindOf(r.Headers)) })
}

// maxTokens bounds what a handler that never calls Undo keeps.
const maxTokens = 16

// noteToken follows a call of Token. An Undo that comes next may be for that step, which a rewind must then not give another token.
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
// reason. The error may be wrapped further. On a cluster without FullQueues it is stream.Reject.
func Abort(reason error) error { return kafka.Abort(usercode.SafeError(reason)) }
