package job

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/stream"
)

// Outcome is how a child has ended.
type Outcome[R any] struct {
	// Result is the value that the child passed to Job.Finish, if Err is nil.
	Result R
	// Err is nil if the child has succeeded. Otherwise it matches ErrDead if the child is dead; stream.ErrJobCancelled if it was
	// cancelled or replaced, with the reason if it used Abort; or stream.ErrUnknownJob if it was a duplicate or has been removed.
	Err error
}

// childCheckInterval limits a suspension of All. A repair can lose what the queue knows of a child, and only the parent
// notices that, when it asks for the child.
const childCheckInterval = time.Hour

// All enqueues the records as children of the job, all or none, and returns their outcomes in the same order. Until the last has ended,
// it suspends the job as Sleep does. A child that fails does not make All return an error, and does not stop the other children.
//
// A child with the id of an open job is a duplicate, unless the parent of that job has been cancelled. The child then replaces that job.
// A child that succeeds keeps its id for DedupWindow, until its work is undone: by its own undos, or by an Undo that was the parent's last
// call before All. A child with the id of another kind's job is dead. Like a step, a new All fails with ErrNewStep before a saved call.
//
// The records come from Kind.Record, and their topics must be the queue's. Only the records of the first call are enqueued, and later
// attempts ignore theirs. If the list may change between attempts, compute it in a step. A result that does not fit R fails the attempt
// with ErrWrongType. Use struct{} to ignore the results.
func All[R any](ctx context.Context, name string, records ...stream.Record) (_ []Outcome[R], err error) {
	c, note, err := beginWait(ctx, callnote.All, name)
	if err != nil {
		return nil, err
	}
	defer c.end(&err)
	if c.saved == nil {
		note.Children = len(records)
		children := slices.Clone(records)
		for i := range children {
			children[i].Headers = append(slices.Clip(children[i].Headers), stream.Child(childName(name, i)))
			if c.isAfterUndo {
				children[i].Headers = append(children[i].Headers, stream.Header{Key: kafka.HeaderUndone})
			}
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
	names := make([]string, n)
	for i := range names {
		names[i] = childName(c.name, i)
	}
	children = make([]stream.ChildJob, 0, n)
	for len(children) < n {
		next, err := c.past.source.Children(names[len(children):])
		if err != nil {
			return nil, false, err
		}
		children = append(children, next...)
	}

	haveEnded = true
	for i := range children {
		if children[i].Name == "" { // a repair has lost it
			children[i].Outcome = stream.JobRemoved
		}
		haveEnded = haveEnded && children[i].Outcome != 0
	}
	return children, haveEnded, nil
}
