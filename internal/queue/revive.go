package queue

import (
	"cmp"
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
)

// revival is a running call of RunNow or Redrive.
type revival struct {
	queue   *Queue
	selects func(*partition, jobtable.Job) bool
	// parents come back last. Otherwise one could run, and die of a child that the call is about to bring back.
	parents []deadParent
}

type deadParent struct {
	Job
	ancestors int
}

// RunNow makes those of the selected jobs ready that are scheduled, retrying or dead. A dead one begins with its first attempt
// again. It is finished instead if a later job has taken its place, or if another job blocks its id.
func (q *Queue) RunNow(ctx context.Context, f Filter) (int64, error) {
	f.narrowTo(append([]jobtable.State{jobtable.Scheduled, jobtable.Retrying}, DeadStates...))
	q.classifyForRevival(ctx, &f)
	query := &Query{Filter: f, NoRecords: true}
	r := revival{queue: q, selects: func(p *partition, job jobtable.Job) bool { return p.selects(query, job) }}
	n, err := q.change(ctx, f, r.runOrDefer)
	if len(r.parents) == 0 {
		return n, err
	}
	more, parentsErr := r.reviveParents(ctx)
	return n + more, cmp.Or(err, parentsErr)
}

// Redrive is RunNow for the dead jobs for which only is true; nil selects all. only is called without locks.
func (q *Queue) Redrive(ctx context.Context, only func(Job) bool) (n int64, first error) {
	dead := Filter{States: DeadStates}
	if only == nil || q.readOnly {
		return q.RunNow(ctx, dead)
	}

	q.classifyForRevival(ctx, &dead)
	var chosen []Job // all are chosen first, since only the last of an id may come back
	isChosen := map[Place]bool{}
	for job, err := range q.Scan(ctx, Query{Filter: dead}) {
		first = cmp.Or(first, err)
		if err == nil && only(job) {
			job.Record = Record{}
			chosen = append(chosen, job)
			isChosen[job.Place()] = true
		}
	}

	r := revival{queue: q, selects: func(p *partition, job jobtable.Job) bool { return isChosen[Place{p.tp, job.Offset}] }}
	for i := range chosen {
		changed, err := q.changeIfStillDead(ctx, &chosen[i], r.runOrDefer)
		first = cmp.Or(first, err)
		n += changed
	}
	more, err := r.reviveParents(ctx)
	return n + more, cmp.Or(first, err)
}

// classifyForRevival precedes the return of dead jobs. A record with the same id that has arrived before, in any
// partition, keeps that id.
func (q *Queue) classifyForRevival(ctx context.Context, f *Filter) {
	if q.readOnly || !f.wants(jobtable.Dead) {
		return
	}
	partitions, _ := q.partitionsOf(ctx, &Filter{}) // the call that follows reports the errors
	for _, p := range partitions {
		if f.ID != "" {
			if isOpen, _ := q.hasOpenJob(ctx, f.ID); isOpen {
				return
			}
		}
		_ = p.beginCatchUp(ctx, tasksOfGet).finish(ctx)
	}
}

// runOrDefer is a changeFunc.
func (r *revival) runOrDefer(p *partition, span, part jobtable.Job) (int64, error) {
	if !part.State.IsDead() {
		return p.runNow(span, part)
	}
	if part.ID != "" {
		err := r.supersedeEarlierVersions(&part)
		if err == nil {
			part, err = p.table.GetSingle(part.Offset) // it may be superseded now
		}
		if err != nil {
			return 0, err
		}
		span = part
	}

	totals, err := p.totalsOf(&part)
	if err != nil {
		return 0, err
	}
	if totals.Children == 0 {
		return p.runNow(span, part)
	}
	ancestors, err := p.countAncestors(part.Offset)
	r.parents = append(r.parents, deadParent{Job{TopicPartition: p.tp, Status: part, partition: p}, ancestors})
	return 0, err
}

// maxAncestors bounds the reads for one job. Parents that are deeper come back in any order.
const maxAncestors = 100

func (p *partition) countAncestors(offset int64) (n int, _ error) {
	for ; n < maxAncestors; n++ {
		p.queue.spend(jobCost)
		link, hasParent, err := p.table.Link(offset)
		if !hasParent {
			return n, err
		}
		if p = p.queue.partitionAt(&link.Parent); p == nil || !p.isUsable() {
			break
		}
		offset = link.Parent.Offset
	}
	return n, nil
}

// reviveParents brings each parent back after its descendants, and makes all changes durable.
func (r *revival) reviveParents(ctx context.Context) (n int64, first error) {
	slices.SortStableFunc(r.parents, func(a, b deadParent) int { return b.ancestors - a.ancestors })
	for i := range r.parents {
		changed, err := r.queue.changeIfStillDead(ctx, &r.parents[i].Job, (*partition).runNow)
		first = cmp.Or(first, err)
		n += changed
	}
	return n, cmp.Or(first, r.queue.Flush(ctx))
}

// changeIfStillDead applies fn to a job, unless that has changed since it was listed.
func (q *Queue) changeIfStillDead(ctx context.Context, job *Job, fn changeFunc) (changed int64, err error) {
	if err := q.lock(); err != nil {
		return 0, err
	}
	span, ok, err := job.stillDead()
	if ok {
		changed, err = fn(job.partition, span, span.Cut(job.Status.Offset, job.Status.End()))
	}
	return changed, cmp.Or(err, q.unlockAndBound(ctx, job.partition.topic))
}

// stillDead returns the span of a dead job, unless it has been finished or brought back since it was read.
func (job *Job) stillDead() (span jobtable.Job, ok bool, err error) {
	p := job.partition
	if p.deleted {
		return span, false, nil
	}
	span, err = p.table.Get(job.Status.Offset)
	return span, span.State.IsDead() && span.Time == job.Status.Time && span.Attempts == job.Status.Attempts, err
}

// runNow is a changeFunc.
func (p *partition) runNow(span, part jobtable.Job) (int64, error) {
	if part.Is(jobtable.NeverRead) {
		return 0, nil
	}
	e := event{kind: ranNow, isSuperseded: part.State.IsDead() && part.Is(jobtable.Superseded)}
	totals, err := p.totalsOf(&part)
	if err == nil && part.State.IsDead() && part.ID != "" && !e.isSuperseded {
		e.isDuplicate, err = p.isDuplicate(part.ID, nil, true)
	}
	if err == nil {
		err = p.applyToAll(span, part, e)
	}
	if err != nil {
		return 0, err
	}
	if e.isDuplicate || e.isSuperseded {
		p.logNotRevived(&part, &e)
		return 0, nil
	}

	p.noteHurry(&part, totals)
	return part.Len(), nil
}

// noteHurry follows an operator's call that has ended the retry delay or the death of a job. The steps of a workflow have attempts
// and delays of their own, which its handler renews by these times.
func (p *partition) noteHurry(old *jobtable.Job, totals jobtable.NoteTotals) {
	if !old.Is(jobtable.HasNotes) || old.State != jobtable.Retrying && !old.State.IsDead() {
		return
	}
	totals.HurriedAt = max(p.queue.now.wall, totals.HurriedAt+1)
	if old.State.IsDead() {
		totals.RevivedAt = totals.HurriedAt
	}
	p.table.SetNoteTotals(old.Offset, totals)
}
