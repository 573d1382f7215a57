package ops

import (
	"cmp"
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// ShowTimeline says what has happened to a job, and what it waits for.
var ShowTimeline = defineOnJobs("queues.timeline", ReadAll, showTimeline)

// Timeline is the result of ShowTimeline.
type Timeline struct {
	Job     Job      `json:"job"`
	Now     int64    `json:"now_ms"`
	Summary Sentence `json:"summary"`
	// Events are the job's own events, without the events about its parent, children and undos.
	Events []Event `json:"events,omitzero"`
	// Ancestors begin with the topmost, and end with the parent.
	Ancestors []*JobRef `json:"ancestors,omitzero"`
	Tree
	// Undos are in the order in which they run.
	Undos []Branch `json:"undos,omitzero"`
	// IsBeingUndone says that the job is finished, and that it or a descendant has undos left.
	IsBeingUndone bool `json:"being_undone,omitzero"`
	// HoldsUndos says that the job is dead beyond its deadline, and that a cancel of its tree would run undos.
	HoldsUndos bool `json:"holds_undos,omitzero"`
}

// Tree has some of a job's children, by name. Children that have not succeeded are chosen first.
type Tree struct {
	Children     []Branch `json:"children,omitzero"`
	MoreChildren int      `json:"more_children,omitzero"`
}

// Branch is a child or an undo.
type Branch struct {
	Name  Text    `json:"name,omitzero"`
	Job   *JobRef `json:"job,omitzero"` // nil: the queue does not have it
	State string  `json:"state"`        // as scripts read it; Word has the label
	Error Text    `json:"error,omitzero"`
	Value Text    `json:"value,omitzero"`
	Tree
}

// These bound a tree.
const (
	maxAncestors     = 8
	maxDepth         = 4
	shownChildren    = 50
	shownDescendants = 8 // below each child
)

func showTimeline(ctx context.Context, b backendClient, req OneJob, out Out[Timeline]) error {
	job, r, err := trace(ctx, b, req)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, relativesTime)
	defer cancel()

	// Only maxRelatives jobs are read. The ancestors get them first, then the summary, and last the tree.
	t := Timeline{Job: job.Job, Now: b.now().UnixMilli(), Ancestors: r.ancestorsOf(ctx, job)}
	t.HoldsUndos = job.isDeadBeyondDeadline(t.Now) && r.hasUndosInTree(ctx, job, 1)
	t.Summary = summarize(ctx, r, job, t.Now, t.HoldsUndos)
	for _, e := range job.eventsOf(jobtable.EventUndoJob) {
		t.Undos = append(t.Undos, r.undoOf(ctx, job, e))
	}
	t.IsBeingUndone = job.State == stream.JobFinished && summarizer{relatives: r}.isBeingUndone(ctx, job)
	t.Tree = r.treeOf(ctx, job, 1)
	t.Events = slices.DeleteFunc(job.events, isAboutRelatives)
	return out.Send(t)
}

// hasUndosInTree reports whether a job, or an open or dead descendant that can be read, has an undo that is not over.
func (r *relatives) hasUndosInTree(ctx context.Context, job *tracedJob, depth int) bool {
	if len(job.undosLeft()) > 0 {
		return true
	}
	children := job.eventsOf(jobtable.EventChild, jobtable.OutcomeWaiting, jobtable.OutcomeDead)
	return depth <= maxAncestors && slices.ContainsFunc(children, func(e *Event) bool {
		child := r.get(ctx, e.Job)
		return child != nil && r.hasUndosInTree(ctx, child, depth+1)
	})
}

func isAboutRelatives(e Event) bool {
	switch e.Kind {
	case jobtable.EventParent, jobtable.EventChild, jobtable.EventUndoJob:
		return true
	}
	return e.Kind == jobtable.EventGap && e.Name == jobtable.EventChild
}

func (r *relatives) ancestorsOf(ctx context.Context, job *tracedJob) (ancestors []*JobRef) {
	for range maxAncestors {
		link := job.last(jobtable.EventParent)
		if link == nil {
			break
		}
		if job = r.get(ctx, link.Job); job == nil {
			break
		}
		ancestors = append(ancestors, job.Ref())
	}
	slices.Reverse(ancestors)
	return ancestors
}

func (r *relatives) treeOf(ctx context.Context, job *tracedJob, depth int) Tree {
	limit := shownDescendants
	switch {
	case depth == 1:
		limit = shownChildren
	case depth > maxDepth:
		limit = 0
	}
	children := job.eventsOf(jobtable.EventChild)
	slices.SortStableFunc(children, func(a, b *Event) int { return r.rank(a) - r.rank(b) })
	shown := children[:min(len(children), limit)]

	tree := Tree{MoreChildren: job.leftOut(jobtable.EventChild) + len(children) - len(shown)}
	for _, e := range shown {
		child := r.get(ctx, e.Job)
		branch := r.branchOf(e, child)
		if child != nil {
			branch.Tree = r.treeOf(ctx, child, depth+1)
		}
		tree.Children = append(tree.Children, branch)
	}
	slices.SortStableFunc(tree.Children, func(a, b Branch) int { return cmp.Compare(a.Name, b.Name) })
	return tree
}

// rank orders children for display. It is lower for a child that says more about why its parent is stuck.
func (r *relatives) rank(child *Event) int {
	switch {
	case child.Outcome == jobtable.OutcomeSucceeded:
		return 2
	case child.Outcome != jobtable.OutcomeWaiting:
		return 0
	case child.Job != nil && r.isFailing[child.Job.place()]:
		return 0
	}
	return 1
}

// branchOf describes a child or an undo. job is nil if it has not been read.
func (r *relatives) branchOf(e *Event, job *tracedJob) Branch {
	branch := Branch{Name: e.Name, Job: r.refTo(e), State: e.Outcome, Error: e.Error}
	if !e.IsValueCut() {
		branch.Value = e.Value
	}
	if job == nil {
		return branch
	}
	// The job's state is more exact than the event, which says only that the job has not ended, or has its state from when the
	// timeline was stored.
	branch.State = job.branchState()
	if job.State == stream.JobRetrying {
		branch.Error = job.lastError()
	}
	return branch
}

func (r *relatives) undoOf(ctx context.Context, of *tracedJob, e *Event) Branch {
	branch := r.branchOf(e, r.get(ctx, e.Job))
	if e.Job == nil && e.Outcome == jobtable.OutcomeWaiting && of.State != stream.JobFinished {
		branch.State = "if cancelled"
	}
	return branch
}
