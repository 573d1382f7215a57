package timeline

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The calls of a job's earlier rounds stay in its timeline, and may have the same names as calls of the present round. Only the event
// that begins the present round tells them apart, so that event is never left out.

// roundSlot is the slot for a copy of the event that begins the present round. No other event overwrites it.
const roundSlot = firstSlots + lastSlots

// AddRound adds the event that begins a new round, whose number comes from totals. The caller stores the totals.
func AddRound(p *ledger.Partition, offset int64, totals *jobtable.NoteTotals) {
	q := p.Queue
	e := jobtable.Event{
		Kind: jobtable.EventChange, Outcome: jobtable.OutcomeContinued, Count: totals.Continued + 1,
		Order: NextOrder(q, totals), Time: q.Now.Wall,
	}
	Add(p, offset, totals, e)
	p.Table.SetEvent(offset, roundSlot, &e)
}

func beginsRound(e *jobtable.Event) bool { return e.Outcome == jobtable.OutcomeContinued }

// roundStart returns the index at which the present round begins.
func roundStart(events []jobtable.Event) int {
	for i := range slices.Backward(events) {
		if beginsRound(&events[i]) {
			return i
		}
	}
	return 0
}

// withoutCopy removes the copy in roundSlot from sorted events, if they also have the original.
func withoutCopy(events []jobtable.Event) []jobtable.Event {
	return slices.CompactFunc(events, func(a, b jobtable.Event) bool { return beginsRound(&a) && a.Order == b.Order })
}

// PresentRound returns the entries of a timeline from the beginning of the job's present round on.
func PresentRound(entries []Entry) []Entry {
	for i := range slices.Backward(entries) {
		if beginsRound(&entries[i].Event) {
			return entries[i:]
		}
	}
	return entries
}
