package operator

import (
	"cmp"
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Erased counts the jobs that a call of Erase has selected.
type Erased struct {
	Jobs int64 // that are erased
	// These are spared.
	Open     int64
	Undoing  int64 // they are undos, or have undos or descendants that have not ended
	Children int64 // their parents have their results, and may run them again
	// Unknown counts the finished jobs that have lost their records, if the filter needs the record to tell.
	Unknown int64
}

// erasure is one call of Erase.
type erasure struct {
	*Operator
	Erased
	filter     query.Filter
	partitions []*ledger.Partition // all of the queue, since a parent may be in any

	dead, finished []ledger.Key
	hasChildren    bool                // one of those is a child
	withParent     map[ledger.Key]bool // the children of the jobs that have notes; nil unless hasChildren
}

// Erase durably removes the selected dead and finished jobs from the tables. A filter without states selects finished jobs too. The
// bytes stay in the log and in the store's files, until the host rewrites those.
func (o *Operator) Erase(ctx context.Context, f query.Filter) (Erased, error) {
	if o.queue.IsReadOnly {
		return Erased{}, kafka.ErrReadOnly
	}
	if len(f.States) == 0 {
		f.States = slices.Concat(rules.ReadyStates, rules.DeadStates,
			[]jobtable.State{jobtable.Scheduled, jobtable.Held, jobtable.InWork, jobtable.Retrying, jobtable.Accepted})
	}
	e := erasure{Operator: o, filter: f}
	var err error
	if e.partitions, err = o.reader.PartitionsOf(ctx, &query.Filter{}); err != nil {
		return Erased{}, err
	}
	for _, step := range []func(context.Context) error{
		o.queue.AwaitHistory, e.settle, e.selectJobs, e.selectEndings, e.dismissDead, e.forgetFinished, e.countUnknown, e.settle,
		e.checkpoint,
	} {
		if err := step(ctx); err != nil {
			return e.Erased, err
		}
	}
	return e.Erased, nil
}

// settle does the work that ended jobs have left. That removes their notes and messages, and puts their timelines into the history.
func (e *erasure) settle(ctx context.Context) error {
	for range 2 { // the end of a job in one partition may leave work in an earlier one
		for _, p := range e.partitions {
			if err := e.reader.BeginCatchUp(ctx, p, query.AllTasks).Finish(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

func (e *erasure) selectJobs(ctx context.Context) error {
	for job, err := range e.reader.Scan(ctx, query.Query{Filter: e.filter, WithExpired: true}) {
		if err != nil {
			return err
		}
		key := job.Home.Key(job.Status.Offset)
		switch {
		case job.Status.State.IsDead():
			e.dead = append(e.dead, key)
		case job.Status.State == jobtable.Accepted:
			e.finished = append(e.finished, key)
		default:
			e.Open++
			continue
		}
		if job.Record.Batch != nil {
			_, isChild := job.Record.Header(kafka.HeaderChild)
			e.hasChildren = e.hasChildren || isChild
		}
	}
	return nil
}

// selectEndings adds the cancelled jobs whose undos outlast their time in the history.
func (e *erasure) selectEndings(ctx context.Context) error {
	selects := selector(e.filter)
	return e.walk(ctx, func(p *ledger.Partition, from int64) (int64, bool, error) {
		ending, ok, err := p.Table.EndingFrom(from)
		if ok && selects(p, jobtable.Job{Offset: ending.Offset, State: jobtable.Accepted, ID: ending.ID}) {
			e.finished = append(e.finished, p.Key(ending.Offset))
		}
		return ending.Offset + 1, ok, err
	})
}

// dismissDead cancels the dead jobs, which makes them finished. A parent goes before its children.
func (e *erasure) dismissDead(ctx context.Context) error {
	sweep, err := e.leases.BeginSweep(ctx, rules.Order{}, func(*ledger.Partition, jobtable.Job) bool { return false })
	if err != nil {
		return err
	}
	defer sweep.End()
	for {
		if err := e.findChildren(ctx); err != nil {
			return err
		}
		var spared Erased
		var left []ledger.Key
		for _, key := range e.dead {
			err := e.withTable(ctx, key.Partition, func(p *ledger.Partition) error {
				job, err := p.Table.GetSingle(key.Offset)
				if err != nil || job.State == jobtable.Finished {
					e.finished = append(e.finished, key)
					return err
				}
				if isSpared, err := e.sparesDead(key, &job, &spared); isSpared || err != nil {
					left = append(left, key)
					return err
				}
				span, err := p.Table.Get(key.Offset)
				if err != nil {
					return err
				}
				e.finished = append(e.finished, key)
				_, err = sweep.Cancel(p, span, job)
				return err
			})
			if err != nil {
				return err
			}
		}
		if len(left) == len(e.dead) {
			e.Open += spared.Open
			e.Undoing += spared.Undoing
			e.Children += spared.Children
			return nil
		}
		e.dead = left
		if err := e.settle(ctx); err != nil {
			return err
		}
	}
}

// sparesDead reports whether a job that was dead must stay, and counts the reason. Cancelling it would run undos, or drop one.
func (e *erasure) sparesDead(key ledger.Key, job *jobtable.Job, spared *Erased) (bool, error) {
	p := key.Partition
	totals, totalsErr := notes.TotalsOf(p, job)
	isUndo, undoErr := notes.IsUndo(p, job)
	indirect, err := p.Table.Notes(key.Offset, jobtable.IndirectNote, "", 1)
	switch {
	case !job.State.IsDead():
		spared.Open++
	case isUndo || totals.Undos+totals.OpenChildren > 0 || len(indirect) > 0:
		spared.Undoing++
	case e.withParent[key]:
		spared.Children++
	default:
		return false, cmp.Or(totalsErr, undoErr, err)
	}
	return true, nil
}

// findChildren fills withParent. A finished child has no link to its parent, so it reads the notes of all jobs.
func (e *erasure) findChildren(ctx context.Context) error {
	if !e.hasChildren {
		return nil
	}
	e.withParent = map[ledger.Key]bool{}
	var nextName string // of the children of the job at which the walk stands
	return e.walk(ctx, func(p *ledger.Partition, from int64) (int64, bool, error) {
		parent, ok, err := p.Table.FirstJobWithNotes(from)
		if parent != from || !ok {
			nextName = ""
			return parent, ok, err
		}
		children, err := p.Table.Notes(parent, jobtable.ChildNote, nextName, e.queue.Limits.Chunk)
		if len(children) == 0 {
			nextName = ""
			return parent + 1, true, err
		}
		for _, note := range children {
			child, err := jobtable.DecodeChild(note.Value)
			if err != nil {
				return parent, false, err
			}
			if home := e.queue.PartitionAt(&child.Place); home != nil {
				e.withParent[home.Key(child.Place.Offset)] = true
			}
			nextName = note.Name + "\x00"
		}
		return parent, true, nil
	})
}

// forgetFinished removes the finished jobs from the history.
func (e *erasure) forgetFinished(ctx context.Context) error {
	selected := map[*ledger.Partition][]int64{}
	for _, key := range e.finished {
		selected[key.Partition] = append(selected[key.Partition], key.Offset)
	}
	for p, offsets := range selected {
		slices.Sort(offsets)
		var erased []int64
		for _, offset := range slices.Compact(offsets) {
			err := e.withTable(ctx, p, func(p *ledger.Partition) error {
				isSpared, err := e.sparesFinished(p.Key(offset))
				if !isSpared && err == nil {
					erased = append(erased, offset)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
		for i := range erased {
			err := e.withTable(ctx, p, func(p *ledger.Partition) error {
				defer p.MarkUnsaved()
				return p.Table.EraseFromHistory(erased[i:])
			})
			if err != nil {
				return err
			}
			e.Jobs++
		}
	}
	return nil
}

// sparesFinished reports whether a finished job must stay, and counts the reason.
func (e *erasure) sparesFinished(key ledger.Key) (bool, error) {
	t := key.Partition.Table
	job, jobErr := t.GetSingle(key.Offset)
	_, hasNotes, notesErr := t.FindNoteTotals(key.Offset)
	_, hasEnding, err := t.Ending(key.Offset)
	switch {
	case job.State != jobtable.Finished: // it is cancelled, and its handler has not returned
		e.Open++
	case hasNotes || hasEnding:
		e.Undoing++
	case e.withParent[key]:
		e.Children++
	default:
		return false, cmp.Or(jobErr, notesErr, err)
	}
	return true, nil
}

func (e *erasure) countUnknown(ctx context.Context) error {
	f := &e.filter
	if (f.Key == nil && f.Kind == "") || !f.Wants(jobtable.Accepted) {
		return nil
	}
	return e.walk(ctx, func(p *ledger.Partition, from int64) (int64, bool, error) {
		runs, err := p.Table.HistoryRuns(from, 1)
		if len(runs) == 0 || runs[0].Offset >= p.Bounds.Start || (f.Topic != "" && f.Topic != p.TP.Topic) {
			return from, false, err
		}
		e.Unknown += min(runs[0].End, p.Bounds.Start) - runs[0].Offset
		return runs[0].End, true, err
	})
}

// checkpoint deletes the deltas, which have the notes and the ends of recent jobs.
func (e *erasure) checkpoint(ctx context.Context) error {
	for _, p := range e.partitions {
		err := e.withTable(ctx, p, func(p *ledger.Partition) error {
			if p.Topic.Jobs.RequestCheckpoint() {
				e.queue.MarkUnsaved(p.Topic)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return e.queue.Flush(ctx)
}

// walk calls step in each partition, from offset 0 and then from the offset that it returns, for as long as it returns true.
func (e *erasure) walk(ctx context.Context, step func(p *ledger.Partition, from int64) (next int64, more bool, _ error)) error {
	for _, p := range e.partitions {
		for from, more := int64(0), true; more; {
			more = false
			err := e.withTable(ctx, p, func(p *ledger.Partition) (err error) {
				from, more, err = step(p, from)
				return err
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// withTable calls fn with the queue locked, unless the partition has been deleted or has never had a record.
func (e *erasure) withTable(ctx context.Context, p *ledger.Partition, fn func(*ledger.Partition) error) error {
	if err := e.queue.LockWithin(ctx); err != nil {
		return err
	}
	var err error
	switch {
	case p.IsDeleted:
	case p.IsUsable():
		err = p.WrapError(fn(p))
	default:
		err = p.Failed()
	}
	return cmp.Or(err, e.queue.UnlockAndFlushIfFull(ctx, p.Topic), kafka.ContextError(ctx))
}
