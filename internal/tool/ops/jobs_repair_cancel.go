package ops

import (
	"context"

	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// cancelledBelow counts the jobs and undos below a job that cancelling its tree would affect.
type cancelledBelow struct {
	children, descendants int    // open or dead; the second are below the first
	undos                 []Text // in their order
}

func (r *repair) cancel(ctx context.Context) (applyFunc, error) {
	ctx, stop := context.WithTimeout(ctx, relativesTime)
	defer stop()
	isTree := r.req.Action == ActionCancelTree
	if r.job.State == stream.JobInWork {
		r.effectf("The job's handler is interrupted, and the job never runs again.")
	} else {
		r.effectf("The job never runs again.")
	}

	var c cancelledBelow
	leavesChildren := false
	if isTree {
		c = r.findCancelledBelow(ctx, r.job, 1)
		r.describeCancelledBelow(c)
	} else if open := r.openChildren(ctx, r.job); open > 0 {
		r.effectf("It has %s, which this does not cancel.", english.Plural(open, "open child", "open children"))
		leavesChildren = true
	}
	undos := append(c.undos, r.undosOf(r.job)...)
	if heldBack, isUndo := r.undosBehind(ctx); !isUndo || len(undos) > 0 {
		r.describeUndos(undos)
	} else {
		r.describeRelease(heldBack)
	}
	if len(undos) > 0 && !r.req.SkipsUndo {
		r.warnOfLaterJob(ctx)
	}
	hasDeadChild := r.job.last(jobtable.EventChild, jobtable.OutcomeDead) != nil
	if leavesChildren || (hasDeadChild && !isTree) {
		r.describeLateUndos()
	}

	switch {
	case isTree && r.req.SkipsUndo:
		return r.change(backend.CancelTreeWithoutUndo), nil
	case isTree:
		return r.change(backend.CancelTree), nil
	case r.req.SkipsUndo:
		return r.change(backend.CancelWithoutUndo), nil
	}
	return r.change(backend.Cancel), nil
}

// describeLateUndos adds an effect on the undos of children that can still succeed, because they keep running or are dead and may come
// back.
func (r *repair) describeLateUndos() {
	r.result.HasUndos = true
	if r.req.SkipsUndo {
		r.effectf("The undos of a child that succeeds afterwards are dropped too.")
	} else {
		r.effectf("If a child succeeds afterwards, its undos run.")
		if r.job.ID != "" {
			r.effectf("A later job with this id does not wait for them. %s", fateOfLateUndos(&r.info))
		}
	}
}

// undosBehind reports whether the job is itself an undo, and returns the names of the undos that wait for it.
func (r *repair) undosBehind(ctx context.Context) (names []Text, isUndo bool) {
	link := r.job.last(jobtable.EventParent)
	if link == nil || link.Name != "" {
		return nil, false
	}
	undone := r.get(ctx, link.Job)
	if undone == nil {
		return nil, false
	}
	for _, e := range undone.undosLeft() {
		if e.Job != nil && e.Job.place() == r.result.Job.place() {
			isUndo = true
		} else {
			names = append(names, e.Name)
		}
	}
	return names, isUndo
}

func (r *repair) describeRelease(heldBack []Text) {
	r.effectf("It is an undo, so what it should reverse stays.")
	if len(heldBack) > 0 {
		r.effectf("The undos that it has held back run: %s.", listed(heldBack))
	}
	r.effectf("Then the next job with the id of the cancelled one may start.")
}

// undosOf returns the names of a job's unfinished undos.
func (r *repair) undosOf(job *tracedJob) (names []Text) {
	for _, e := range job.undosLeft() {
		names = append(names, e.Name)
	}
	r.mayHaveMoreUndos = r.mayHaveMoreUndos || len(names) >= timeline.MaxWaitingUndos
	return names
}

// openChildren counts the open children of a job, including children that its timeline leaves out.
func (r *repair) openChildren(ctx context.Context, job *tracedJob) int {
	open := len(job.eventsOf(jobtable.EventChild, jobtable.OutcomeWaiting))
	if job.leftOut(jobtable.EventChild) == 0 {
		return open
	}
	_, counted, err := r.CountChildren(ctx, string(r.queue), job.Ref().place())
	r.isIncomplete = r.isIncomplete || err != nil || int(counted) > open
	return max(open, int(counted))
}

func (r *repair) findCancelledBelow(ctx context.Context, job *tracedJob, depth int) (c cancelledBelow) {
	c.children = r.openChildren(ctx, job) + len(job.eventsOf(jobtable.EventChild, jobtable.OutcomeDead))
	// A long timeline leaves out the successful children first. So if it lists none of those, it may lack other children too.
	if job.leftOut(jobtable.EventChild) > 0 && job.last(jobtable.EventChild, jobtable.OutcomeSucceeded) == nil {
		r.isIncomplete = true
	}
	for _, e := range job.eventsOf(jobtable.EventChild, jobtable.OutcomeWaiting, jobtable.OutcomeDead) {
		if depth > maxAncestors {
			r.isIncomplete = true
			break
		}
		child := r.get(ctx, e.Job)
		if child == nil {
			continue
		}
		below := r.findCancelledBelow(ctx, child, depth+1)
		c.descendants += below.children + below.descendants
		c.undos = append(c.undos, below.undos...)
		c.undos = append(c.undos, r.undosOf(child)...)
	}
	return c
}

func (r *repair) describeCancelledBelow(c cancelledBelow) {
	children := english.Plural(c.children, "child", "children")
	switch {
	case c.children == 0:
		r.effectf("It has no open or dead child.")
	case c.descendants == 0:
		r.effectf("This also cancels %s.", children)
	default:
		r.effectf("This also cancels %s, and %s further down.", children, count(c.descendants, "job"))
	}
	if r.isIncomplete {
		r.effectf("Not all of the tree could be read, so it may have more jobs and undos.")
	}
}

func (r *repair) describeUndos(undos []Text) {
	r.result.HasUndos = len(undos) > 0 || r.isIncomplete
	switch {
	case len(undos) == 0 && !r.isIncomplete:
		r.effectf("No undo runs.")
	case len(undos) == 0:
	case r.req.SkipsUndo:
		r.effectf("These undos are dropped, and never run: %s.", listed(undos))
	default:
		r.effectf("These undos run: %s.", listed(undos))
	}
	if r.mayHaveMoreUndos {
		r.effectf("A timeline lists only %d undos of a job, so these may not be all.", timeline.MaxWaitingUndos)
	}
}
