package notes

import (
	"cmp"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A parent keeps the first outcome of each child, since its handler may have acted on that outcome. The exception is a parent that has
// died and is revived: it sees once what has become of its dead children since. The parent and its children may be revived in any order.
//
// Such a parent then takes another path, and never comes to the calls that it has saved on the old one. So it may run new steps.

// keepSuccess stores the success of a revived child whose open parent has already noted its death. refreshChild shows the success to the
// parent if the parent is itself revived.
func keepSuccess(p *ledger.Partition, parent *jobtable.Job, name string, success jobtable.End) error {
	facts, err := p.Table.ChildFacts(parent.Offset, name)
	if err != nil {
		return err
	}
	if parent.State.IsDead() {
		totals, err := TotalsOf(p, parent)
		if err != nil {
			return err
		}
		totals.Waivers |= kafka.WaivesNewSteps
		p.Table.SetNoteTotals(parent.Offset, totals)
	}
	facts.End = success
	p.Table.SetChildFacts(parent.Offset, name, facts)
	p.MarkUnsaved()
	return nil
}

// refreshChild returns a dead child as it is now, if the parent has been revived since it last looked. After an error nothing has
// changed.
func refreshChild(p *ledger.Partition, parent *jobtable.Job, name string, child jobtable.Child) (jobtable.Child, error) {
	if sabotage.On(sabotage.ChildStaysDead) {
		return child, nil
	}
	totals, err := TotalsOf(p, parent)
	if err != nil || totals.RevivedAt == 0 {
		return child, err
	}
	facts, err := p.Table.ChildFacts(parent.Offset, name)
	if err != nil || facts.CheckedAt >= totals.RevivedAt {
		return child, err
	}

	if facts.Outcome == jobtable.Succeeded {
		child.End = facts.End
	} else if isAlive, err := isRevivedChild(p.Queue, &child.Place); err != nil {
		return child, err
	} else if isAlive {
		child.End = jobtable.End{}
		totals.OpenChildren++
	}
	if child.Outcome != jobtable.Died {
		totals.Waivers |= kafka.WaivesNewSteps
	}
	p.Table.SetChildFacts(parent.Offset, name, jobtable.ChildFacts{CheckedAt: totals.RevivedAt})
	return child, Set(p, parent, totals, jobtable.Note{Kind: jobtable.ChildNote, Name: name, Value: child.Encode()})
}

// isRevivedChild reports whether a child that had died is no longer dead, and has yet to report its end.
func isRevivedChild(q *ledger.Queue, at *jobtable.Place) (bool, error) {
	p := q.PartitionAt(at)
	if p == nil {
		return false, nil
	}
	if !p.IsUsable() {
		return false, p.Failed()
	}
	job, jobErr := p.Table.GetSingle(at.Offset)
	_, hasLink, linkErr := p.Table.Link(at.Offset)
	return hasLink && !job.State.IsDead(), cmp.Or(jobErr, linkErr)
}
