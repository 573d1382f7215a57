package operator

import (
	"cmp"
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Revival is a running call of RunNow.
type Revival struct {
	operator *Operator
	filter   query.Filter
	selects  func(*ledger.Partition, jobtable.Job) bool // applies the filter
	// parents are revived last. Otherwise a parent could run, and die of a child that the call is about to revive.
	parents []deadParent
}

type deadParent struct {
	query.Job
	ancestors int
}

// RunNow makes the selected jobs ready if they are scheduled, retrying or dead. A dead job starts again with its first attempt. It stays
// dead if a later job of its id has succeeded, unless the filter names it. It is finished instead if a later job has taken its place, or
// if another job of its kind blocks its id.
func (o *Operator) RunNow(ctx context.Context, f query.Filter) (int64, error) {
	waived, err := o.waive(ctx, f)
	if err != nil {
		return waived, err
	}
	f.NarrowTo(append([]jobtable.State{jobtable.Scheduled, jobtable.Retrying}, rules.DeadStates...))
	if err := o.awaitHistory(ctx, &f); err != nil {
		return waived, err
	}
	o.classifyForRevival(ctx, &f)
	r := Revival{operator: o, filter: f, selects: selector(f)}
	n, err := o.change(ctx, query.Query{Filter: f, IsRevival: true}, r.runOrDefer)
	n += waived
	if len(r.parents) == 0 {
		return n, err
	}
	more, parentsErr := r.reviveParents(ctx)
	return n + more, cmp.Or(err, parentsErr)
}

// waive turns off the checks whose errors the filter names, for the selected jobs whose retry is due or has begun. RunNow has nothing else
// to do for them.
func (o *Operator) waive(ctx context.Context, f query.Filter) (int64, error) {
	waivers := f.Waivers()
	if waivers == 0 {
		return 0, nil
	}
	f.NarrowTo(slices.Concat(rules.ReadyStates, []jobtable.State{jobtable.Held, jobtable.InWork}))
	return o.change(ctx, query.Query{Filter: f}, func(p *ledger.Partition, span, part jobtable.Job) (int64, error) {
		if span.Followers > 0 || part.Is(jobtable.Cancelled) {
			return 0, nil
		}
		return 1, notes.Waive(p, &part, waivers)
	})
}

// awaitHistory waits for the history if that may decide whether a dead job comes back; see ids.HasLaterSuccess.
func (o *Operator) awaitHistory(ctx context.Context, f *query.Filter) error {
	q := o.queue
	if !q.IsHistoryPending() || !f.Wants(jobtable.Dead) || f.RepeatsWork() {
		return nil
	}
	if err := q.LockWithin(ctx); err != nil {
		return err
	}
	isNeeded := ids.HasDead(q)
	q.Unlock()
	if !isNeeded {
		return nil
	}
	return q.AwaitHistory(ctx)
}

// classifyForRevival classifies the unread records of all partitions, if the filter may select dead jobs. Call it before reviving them,
// so that an id goes to a record that has already arrived with it, and not to the dead job.
func (o *Operator) classifyForRevival(ctx context.Context, f *query.Filter) {
	if o.queue.IsReadOnly || !f.Wants(jobtable.Dead) {
		return
	}
	partitions, _ := o.reader.PartitionsOf(ctx, &query.Filter{}) // the caller's own scan reports the errors
	for _, p := range partitions {
		if f.ID != "" {
			if isOpen, _ := o.reader.HasOpenJob(ctx, f.ID); isOpen {
				return
			}
		}
		_ = o.reader.BeginCatchUp(ctx, p, query.TasksOfGet).Finish(ctx)
	}
}

// runOrDefer calls runNow, except that it adds a dead job with children to r.parents, to be revived later. It is a changeFunc.
func (r *Revival) runOrDefer(p *ledger.Partition, span, part jobtable.Job) (int64, error) {
	if waivers := r.filter.Waivers(); waivers != 0 && span.Followers == 0 { // failed jobs share a span only on a full disk
		if err := notes.Waive(p, &part, waivers); err != nil {
			return 0, err
		}
		span = part
	}
	if !part.State.IsDead() {
		return r.operator.runNow(p, span, part)
	}
	if rules.IsHeldUndo(part.Reason) && !r.filter.ReleasesHeldUndos() {
		return 0, nil
	}
	switch staysDead, err := r.staysDead(p, &part); {
	case err != nil:
		return 0, err
	case staysDead:
		p.Queue.Drops.Warn("job stays dead, since a later job of its id has succeeded; select it by its offset to do the work again",
			"queue", p.Queue.Name, "id", part.ID, "partition", p.TP, "offset", part.Offset)
		return 0, nil
	}
	if part.ID != "" {
		err := r.replaceEarlierVersions(p, &part)
		if err == nil {
			part, err = p.Table.GetSingle(part.Offset) // it may be superseded or finished now
		}
		if err != nil || !part.State.IsDead() {
			return 0, err
		}
		span = part
	}

	totals, err := notes.TotalsOf(p, &part)
	if err != nil {
		return 0, err
	}
	if totals.Children == 0 {
		return r.operator.runNow(p, span, part)
	}
	ancestors, err := notes.CountAncestors(p, part.Offset)
	r.parents = append(r.parents, deadParent{query.Job{TopicPartition: p.TP, Status: part, Home: p}, ancestors})
	return 0, err
}

// staysDead reports whether the call leaves out a selected job, since a later job has done its work.
func (r *Revival) staysDead(p *ledger.Partition, job *jobtable.Job) (bool, error) {
	if r.filter.RepeatsWork() {
		return false, nil
	}
	return ids.HasLaterSuccess(p, job)
}

// replaceEarlierVersions supersedes all selected dead jobs of an id except the last, so that only the last is revived. It finishes the
// superseded workflows at once, so that the last job waits for their undos.
func (r *Revival) replaceEarlierVersions(p *ledger.Partition, job *jobtable.Job) error {
	selects := func(p *ledger.Partition, version jobtable.Job) bool {
		staysDead, err := r.staysDead(p, &version)
		return !staysDead && err == nil && r.selects(p, version)
	}
	if f := &r.filter; f.Offset != nil && (f.Partition != nil || len(p.Queue.Partitions()) == 1) {
		selects = nil
	}
	earlier, err := ids.SupersedeEarlierVersions(p, job, selects)
	if err != nil {
		return err
	}
	for _, at := range earlier {
		version, err := at.Partition.Table.GetSingle(at.Offset)
		if err != nil {
			return err
		}
		if !version.Is(jobtable.HasNotes) || !version.Is(jobtable.Superseded) {
			continue
		}
		if _, err := r.operator.runNow(at.Partition, version, version); err != nil {
			return err
		}
	}
	return nil
}

// reviveParents brings each parent back after its descendants, and makes all changes durable.
func (r *Revival) reviveParents(ctx context.Context) (n int64, first error) {
	slices.SortStableFunc(r.parents, func(a, b deadParent) int { return b.ancestors - a.ancestors })
	for i := range r.parents {
		changed, err := r.operator.changeIfStillDead(ctx, &r.parents[i].Job, r.operator.runNow)
		first = cmp.Or(first, err)
		n += changed
	}
	return n, cmp.Or(first, r.operator.queue.Flush(ctx))
}

// changeIfStillDead applies fn to a dead job, unless the job has changed since it was listed.
func (o *Operator) changeIfStillDead(ctx context.Context, job *query.Job, fn changeFunc) (changed int64, err error) {
	if err := o.queue.Lock(); err != nil {
		return 0, err
	}
	span, ok, err := job.Home.StillDead(&job.Status)
	if ok {
		changed, err = fn(job.Home, span, span.Cut(job.Status.Offset, job.Status.End()))
	}
	return changed, cmp.Or(err, o.queue.UnlockAndFlushIfFull(ctx, job.Home.Topic))
}

// runNow makes jobs due at once, and revives them if they are dead. It is a changeFunc.
func (o *Operator) runNow(p *ledger.Partition, span, part jobtable.Job) (int64, error) {
	return o.endWait(p, span, part, rules.Event{Kind: rules.RanNow})
}

// endWait does the work of runNow with the event e, which has the kind rules.RanNow. A dead job that is finished instead of revived does
// not count as changed.
func (o *Operator) endWait(p *ledger.Partition, span, part jobtable.Job, e rules.Event) (int64, error) {
	if part.Is(jobtable.NeverRead) {
		return 0, nil
	}
	e.IsSuperseded = part.State.IsDead() && part.Is(jobtable.Superseded)
	keys.AddMissingKey(p, &part)
	if part.State.IsDead() && part.ID != "" && !e.IsSuperseded {
		blocker, err := o.ids.Blocker(p, part.ID, nil, true)
		if err != nil {
			return 0, err
		}
		e.IsDuplicate = blocker.Partition != nil
		if e.IsDuplicate && blocker.Refusal(ids.KindsAt(p.Key(part.Offset))) != "" {
			p.Queue.Drops.Warn("job stays dead while a job of another kind has its id", "queue", p.Queue.Name, "id", part.ID,
				"partition", p.TP, "offset", part.Offset)
			return 0, nil
		}
	}
	err := notes.Hurry(p, &part)
	if err == nil {
		err = p.ApplyToAll(span, part, e)
	}
	if err != nil {
		return 0, err
	}
	if e.IsDuplicate || e.IsSuperseded {
		logNotRevived(p, &part, &e)
		return 0, nil
	}

	return part.Len(), nil
}

// logNotRevived warns that RunNow has finished a dead job instead of reviving it.
func logNotRevived(p *ledger.Partition, job *jobtable.Job, e *rules.Event) {
	message := "dead job is dropped as a duplicate, since another job has its id"
	if e.IsSuperseded {
		message = "dead job is finished as replaced, since a later job has used its id"
	}
	p.Queue.Drops.Warn(message, "queue", p.Queue.Name, "id", job.ID, "partition", p.TP, "offset", job.Offset, "reason", job.Reason)
}
