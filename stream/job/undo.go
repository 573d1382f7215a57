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

// Undo durably registers the jobs that reverse the next step. If the handler's job is cancelled or replaced, the queue enqueues the
// records of all its calls of Undo exactly once: the records of the last call first, and each only after the one before has succeeded.
// The undos begin when the handler and the cancelled children have ended, and the handler needs no code to run them.
//
// Call Undo before the step, since a crash may come between the step's effect and its note. The undos therefore also run if the step has
// failed or never run. Give them the step's Token, by which they find the effect if there is one, and note that the step sees a cancel
// only after QueueConfig.DrainTimeout. A timeout or a crash can still cut the step short, which is logged. So the service that the step calls must also refuse a later request
// with a token that it has undone.
//
//   - No undo runs when the job succeeds, enqueues a next round with Finish, dies, or is removed after QueueConfig.KeepDead.
//   - A child that succeeds hands its undos to its parent. If the parent has been cancelled or replaced meanwhile, they run at once. The
//     next job of the parent's id may be running or done by then, so the undos of a child need a Token.
//   - In one rare case such a child's undos are dropped, which is logged. A queue records cancelled parents only once one of its jobs
//     has called Undo, and looks for earlier ones in its history. That fails if the parent has left the history, or is a child itself
//     and had over 1000 descendants.
//   - If stream.Jobs.RunNow selects several dead jobs of one id, it revives the last and replaces the others, whose undos run first.
//     They are late, since they run after the steps that the revived job has saved.
//   - If a later job of the id is open or may have succeeded, an undo of an earlier, dead job could reverse the later job's work. Then
//     only the undos that have a token run. An undo has a token if its record contains one, or if the handler's own goroutine has called
//     Token since its previous Undo. So never register an undo that finds its effect by the job's id right after a call of Token.
//     Children of the dead job that succeed later also run only their undos with a token.
//   - An undo is late if the id of its job, or of a job above it, has a later job that has not waited for the undo. That is logged, and
//     the timeline says so. Unless each undo finds its effect by the token, set stream.QueueConfig.HoldLateUndos.
//   - A dropped undo is logged, unless its workflow or its round has succeeded. The logger gets ten such lines a minute, each with ten
//     names, and a count of the rest. A job's timeline lists its last 200 dropped undos, for QueueConfig.KeepFinished and while the disk
//     has room. Undos that are lost with their topic or queue, or through SetOffsets, get one line for each partition, and are in no
//     timeline.
//   - A dead undo blocks the remaining undos until it is run again, cancelled, or removed after KeepDead. An undo that its topic refuses,
//     such as for its size, blocks them until the topic's settings are changed. Both cases are logged.
//   - The next job of the id starts, and a parent learns of the end, only after the job's last undo. Neither waits for the children that
//     keep running.
//
// The records come from Kind.Record, have at most 1 MiB together, and their topics must be the queue's. Only the records of the first
// attempt count. Return the error of Undo.
func Undo(ctx context.Context, name string, records ...stream.Record) (err error) {
	c, err := begin(ctx, callnote.Undo, name)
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
// reason. The error may be wrapped further. On a cluster without FullQueues it is stream.Reject.
func Abort(reason error) error { return kafka.Abort(usercode.SafeError(reason)) }
