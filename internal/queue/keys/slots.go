// Package keys applies PerKey and RatePerKey. Each key has PerKey slots in a partition. A job that is due takes one or is held. It keeps
// its slot until it is finished or dead, and the first held job gets it then. So a key has held jobs only while all its slots
// are taken, or while it waits for its rate (rate.go).
//
// The package also counts the open jobs of keys: for MaxOpenJobsPerKey (tally.go), and to name the busiest (census.go).
//
// The package owns the slots, the windows and the lines of held jobs in the tables. Everything in it needs the queue's lock.
package keys

import (
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Hash returns the value of jobtable.Job.Key for a record's key. Two keys with the same hash share their slots, which breaks neither
// order nor limit.
func Hash(key []byte) int64 { return bound.HashKey(key) }

// hasFreeSlot reports whether a key has a slot left, if that many are taken.
func hasFreeSlot(q *ledger.Queue, taken int64) bool {
	if sabotage.On(sabotage.KeyOverLimit) {
		taken--
	}
	return taken < int64(q.Slots())
}

// HasSlotFor reports whether the first job of a span may take a slot. old is its status in the table.
func HasSlotFor(p *ledger.Partition, old, job *jobtable.Job) (bool, error) {
	queue, err := p.Table.KeyQueue(job.Key)
	taken := queue.Slots
	if old.Is(jobtable.HasSlot) {
		taken--
	}
	if err != nil || !hasFreeSlot(p.Queue, taken) {
		return false, err
	}
	if wait, err := RateWait(p, job.Key); wait > 0 || err != nil {
		return false, err
	}
	isOvertaking, err := hasHeldBefore(p, job)
	return !isOvertaking, err
}

// hasHeldBefore reports whether an earlier job of the same key is held.
func hasHeldBefore(p *ledger.Partition, job *jobtable.Job) (bool, error) {
	first, ok, err := p.Table.FirstHeld(job.Key)
	return ok && first.Offset < job.Offset, err
}

// PassOnSlot gives one freed slot to the next job of its key.
func PassOnSlot(p *ledger.Partition) (worked bool, err error) {
	freed, ok, err := p.Table.FirstEntry(jobtable.FreedSlots)
	if !ok {
		return false, err
	}
	if _, err := giveSlot(p, freed.At, 1); err != nil {
		return false, err
	}
	p.MarkUnsaved()
	p.Queue.Spend(ledger.JobCost)
	return true, p.Table.FreeSlot(freed) // its key queue is loaded, so this cannot fail
}

// giveSlot gives a slot to the next held job of a key, if the limit and the rate allow it. freed is the number of slots that are free
// although the table still counts them as taken.
func giveSlot(p *ledger.Partition, key, freed int64) (isGiven bool, _ error) {
	queue, err := p.Table.KeyQueue(key)
	if err != nil || queue.Held == 0 || !hasFreeSlot(p.Queue, queue.Slots-freed) {
		return false, err
	}
	if wait, err := RateWait(p, key); wait > 0 || err != nil {
		return false, err
	}
	held, err := nextInLine(p, key)
	if err == nil {
		_, err = p.Apply(held, held.First(), rules.Event{Kind: rules.GotSlot, WasHeld: true})
	}
	return err == nil, err
}

// Turn says whether a job that has a slot may use it.
type Turn int8

const (
	// MayStart says that it may.
	MayStart Turn = iota
	// MustRequeue says that it has to ask for a slot again.
	MustRequeue
	// TryAgain says that an earlier job of its key has just been found to be due.
	TryAgain
	// NotKnownYet says that there may be such a job among those that maintenance has not reached.
	NotKnownYet
)

// MaxScheduledBefore is the number of a key's scheduled spans that are looked at for one start.
const MaxScheduledBefore = 64

// TurnOf decides whether a job that waits for a worker may use its slot now. Until its first attempt, the job has to give its slot to an
// earlier job of its key that has become due.
func TurnOf(p *ledger.Partition, job *jobtable.Job) (Turn, error) {
	r := p.Rules()
	switch {
	case !r.IsLimited(job) || (job.Is(jobtable.HasSlot) && job.Is(jobtable.Started|jobtable.Overdue)):
		return MayStart, nil
	case !job.Is(jobtable.HasSlot):
		return MustRequeue, nil
	}
	if queue, err := p.Table.KeyQueue(job.Key); err != nil || queue.MayHaveHeldBefore(job.Offset) {
		if isOvertaking, err := hasHeldBefore(p, job); isOvertaking || err != nil {
			return MustRequeue, err
		}
	}

	// Jobs that come due together start while the rest are still being released, so look at those of this key.
	first, ok, err := p.Table.FirstEntry(jobtable.Scheduled.Index())
	if !ok || first.At > r.Wall {
		return MayStart, err
	}
	if !p.Table.HasKeyIndex() {
		return NotKnownYet, nil
	}
	earlier, err := p.Table.ScheduledBefore(job.Key, job.Offset, MaxScheduledBefore)
	for _, span := range earlier {
		if !r.IsEarly(&span) {
			_, err := p.Apply(span, span, rules.Event{Kind: rules.TimeCame})
			return TryAgain, err
		}
	}
	if len(earlier) == MaxScheduledBefore {
		return NotKnownYet, nil
	}
	return MayStart, err
}
