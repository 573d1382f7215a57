package unwind

import (
	"cmp"
	"math"
	"math/rand/v2"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Tally counts what one running call of CancelTree has cancelled.
type Tally struct {
	Call      int64 // for its rules.Order
	Cancelled int64 // descendants
	Changes   int64 // it rises while the order spreads
}

// BeginTally returns a new tally, which counts until EndTally is called.
func (u *Unwinder) BeginTally() *Tally {
	t := &Tally{Call: 1 + rand.Int64N(math.MaxInt64)}
	u.calls[t.Call] = t
	return t
}

// EndTally stops the counting for a tally of BeginTally.
func (u *Unwinder) EndTally(t *Tally) { delete(u.calls, t.Call) }

// cancel applies an order to a job in any state. A pinned job only gets an ending, which cancels it once the pin is resolved.
func (u *Unwinder) cancel(p *ledger.Partition, job jobtable.Job, order rules.Order, reason string) error {
	tally := cmp.Or(u.calls[order.Call], new(Tally))
	isPinned := u.Leases.IsPinned(p.Key(job.Offset))
	if isCancellable(&job) && !isPinned {
		if err := u.Leases.Cancel(p, job, rules.Event{Kind: rules.Cancelled, Order: order, Reason: reason}); err != nil {
			return err
		}
		tally.Changes++
		if !job.Is(jobtable.Cancelled) {
			tally.Cancelled++
		}
		return nil
	}

	// An ending that only drops undos is not widened. The descendants of its job get the order once they have passed to the parent.
	e, hasEnding, err := p.Table.Ending(job.Offset)
	isNeeded := hasEnding && holdsID(&e)
	if !isNeeded && err == nil && job.State == jobtable.InWork {
		// Only a job with notes leaves the report for which its ending waits.
		var totals jobtable.NoteTotals
		if totals, err = notes.TotalsOf(p, &job); err == nil && isPinned {
			err = notes.Set(p, &job, totals)
		}
		isNeeded = isPinned || totals.Children+totals.Indirect > 0
	}
	if isNeeded && err == nil && u.order(p, &job, order, reason) {
		tally.Changes++
	}
	return err
}

// visitDescendants visits the next chunk of an ending's children or indirect descendants, and moves to the next stage when none is
// left.
func (u *Unwinder) visitDescendants(p *ledger.Partition, e *jobtable.Ending) (result progress, err error) {
	kind := jobtable.ChildNote
	if e.Stage == jobtable.CancelIndirect || e.Stage == jobtable.AwaitIndirect {
		kind = jobtable.IndirectNote
	}
	next, err := p.Table.Notes(e.Offset, kind, e.Child, u.queue.Limits.Chunk)
	if err != nil {
		return waits, err
	}
	if len(next) == 0 {
		e.Stage++
		e.Child = ""
	}

	before := e.Child
	for _, n := range next {
		u.queue.Spend(ledger.JobCost)
		result, err = u.visit(p, e, n)
		if err != nil || (result != goesOn && e.Stage >= jobtable.AwaitChildren) {
			break
		}
		result = goesOn
		e.Child = n.Name + "\x00"
	}
	if len(next) == 0 || e.Child != before {
		u.store(p, e)
	}
	return result, err
}

// visit passes the order or the verdict of an ending on to a descendant, and returns whether the ending has to wait for that descendant.
func (u *Unwinder) visit(p *ledger.Partition, e *jobtable.Ending, n jobtable.Note) (progress, error) {
	at, mayBeOpen, err := notes.DescendantOf(n)
	if !mayBeOpen || (!e.IsTree && !n.HandsOverUndos()) {
		return goesOn, err
	}
	other, isLinked, err := u.findLinked(at, p.Key(e.Offset))
	switch {
	case err != nil: // it must not hold up the jobs of p
		return retries, nil
	case !isLinked:
		return goesOn, nil
	}
	job, isRead, err := jobAt(other, at.Offset)
	switch {
	case !isRead: // the gate keeps it from starting
		return retries, err
	case e.IsTree:
		return waits, u.cancel(other, job, orderOf(e), rules.ReasonAncestor)
	}

	v, err := verdictOn(p, e)
	switch isLeft := job.IsOpen() || job.State.IsDead(); {
	case err != nil:
		return waits, err
	case !isLeft && !e.SkipsUndo: // it is about to hand over its undos, or runs them
		return waits, nil
	case isSpared(v):
		return goesOn, nil
	}
	v.From = cmp.Or(v.From, originOf(p, e.Offset, e.ID))
	return goesOn, passVerdict(other, job, v)
}

// findLinked returns the partition of a place, and whether the job there is still linked to parent.
func (u *Unwinder) findLinked(at jobtable.Place, parent ledger.Key) (p *ledger.Partition, isLinked bool, _ error) {
	if p = u.queue.PartitionAt(&at); p == nil {
		return nil, false, nil
	}
	if !p.IsUsable() {
		return nil, false, cmp.Or[error](p.Failed(), kafka.ErrStorage)
	}
	link, found, err := p.Table.Link(at.Offset)
	_, mayLag := p.Log.(ledger.CopiedLog)
	hasRecord := at.Offset < p.Bounds.End || at.Offset >= jobtable.NoRecord || mayLag
	return p, found && hasRecord && link.Parent == parent.Partition.StoredPlace(parent.Offset), err
}
