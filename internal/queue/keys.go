package queue

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// With PerKey, each key has that many slots in a partition. A job that is due takes one or is held. It keeps its slot
// until it is finished or dead, and the first held job gets it then.

// hashKey returns jobtable.Job.Key. Two keys with the same hash share their slots, which breaks neither order nor limit.
func hashKey(key []byte) int64 {
	if key == nil {
		return 0
	}
	sum := sha256.Sum256(key)
	return int64(binary.BigEndian.Uint64(sum[:]) | 1)
}

// hasFreeSlot reports whether a key has a slot left, if that many are taken.
func (q *Queue) hasFreeSlot(taken int64) bool {
	if sabotage.On(sabotage.KeyOverLimit) {
		taken--
	}
	return taken < int64(q.settings.PerKey)
}

// hasSlotFor reports whether the first job of a span may take a slot. old is its status in the table.
func (p *partition) hasSlotFor(old, job *jobtable.Job) (bool, error) {
	queue, err := p.table.KeyQueue(job.Key)
	taken := queue.Slots
	if old.Is(jobtable.HasSlot) {
		taken--
	}
	if err != nil || !p.queue.hasFreeSlot(taken) {
		return false, err
	}
	isOvertaking, err := p.hasHeldBefore(job)
	return !isOvertaking, err
}

// hasHeldBefore reports whether an earlier job of the same key is held.
func (p *partition) hasHeldBefore(job *jobtable.Job) (bool, error) {
	first, ok, err := p.table.FirstHeld(job.Key)
	return ok && first.Offset < job.Offset, err
}

// passOnSlot gives one freed slot to the next job of its key.
func (p *partition) passOnSlot() (worked bool, err error) {
	freed, ok, err := p.table.FirstEntry(jobtable.FreedSlots)
	if !ok {
		return false, err
	}
	queue, err := p.table.KeyQueue(freed.At)
	if err != nil {
		return false, err
	}

	if queue.Held > 0 && p.queue.hasFreeSlot(queue.Slots-1) {
		held, err := p.nextInLine(freed.At)
		if err == nil {
			_, err = p.apply(held, held.First(), event{kind: gotSlot, wasHeld: true})
		}
		if err != nil {
			return false, err
		}
	}
	p.markUnsaved()
	p.queue.spend(jobCost)
	return true, p.table.FreeSlot(freed) // its key queue is loaded, so this cannot fail
}

// turn says whether a job that has a slot may use it.
type turn int8

const (
	mayStart turn = iota
	mustRequeue
	// tryAgain says that an earlier job of its key has just been found to be due.
	tryAgain
	// notKnownYet says that there may be such a job among those that maintenance has not reached.
	notKnownYet
)

// maxScheduledBefore is the number of a key's scheduled spans that are looked at for one start.
const maxScheduledBefore = 64

// turnOf checks a job that waits for a worker. Until its first attempt, it gives its slot to an earlier job of its key
// that has become due.
func (p *partition) turnOf(job *jobtable.Job) (turn, error) {
	r := p.rules()
	switch {
	case !r.isLimited(job) || job.Is(jobtable.HasSlot) && job.Is(jobtable.Started|jobtable.Overdue):
		return mayStart, nil
	case !job.Is(jobtable.HasSlot):
		return mustRequeue, nil
	}
	if queue, err := p.table.KeyQueue(job.Key); err != nil || queue.MayHaveHeldBefore(job.Offset) {
		if isOvertaking, err := p.hasHeldBefore(job); isOvertaking || err != nil {
			return mustRequeue, err
		}
	}

	// Jobs that come due together start while the rest are still being released, so look at those of this key.
	first, ok, err := p.table.FirstEntry(jobtable.Scheduled.Index())
	if !ok || first.At > r.wall {
		return mayStart, err
	}
	if !p.table.HasKeyIndex() {
		return notKnownYet, nil
	}
	earlier, err := p.table.ScheduledBefore(job.Key, job.Offset, maxScheduledBefore)
	for _, span := range earlier {
		if !r.isEarly(&span) {
			_, err := p.apply(span, span, event{kind: timeCame})
			return tryAgain, err
		}
	}
	if len(earlier) == maxScheduledBefore {
		return notKnownYet, nil
	}
	return mayStart, err
}

// regrouping is partition.perKey while the slots follow no one limit.
const regrouping = -1

// isRegrouping reports whether PerKey has changed, and not all jobs have asked for their slots again.
func (p *partition) isRegrouping() bool {
	limit := int64(p.queue.settings.PerKey)
	if p.perKey == limit {
		return false
	}
	if p.dueSpans()+p.table.Spans(jobtable.Scheduled.Index()) == 0 {
		p.perKey = limit // no job waits
		p.regroupTo = regrouping
		return false
	}
	if p.perKey != regrouping || p.regroupTo != limit {
		p.perKey = regrouping
		p.regroupTo = limit
		p.regroupAt = 0
	}
	return true
}

// awaitsRegrouping reports whether a job may not start, because it has not asked for its slot again.
func (p *partition) awaitsRegrouping(job *jobtable.Job) bool {
	return p.isRegrouping() && job.Offset >= p.regroupAt
}

// regroupSome has the next jobs ask for their slots again, in the order of their offsets.
func (p *partition) regroupSome() (worked bool, err error) {
	if !p.isRegrouping() {
		return false, nil
	}
	spans, err := p.table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: p.regroupAt}, p.queue.limits.Chunk)
	if err != nil {
		return false, err
	}
	if len(spans) == 0 {
		p.perKey = p.regroupTo
		p.regroupTo = regrouping
		p.table.Touch()
		p.markUnsaved()
	}
	// Each changes only its own span, so the rest of the list stays true.
	for _, span := range spans {
		if err := p.regroup(span); err != nil || p.regroupAt < span.End() {
			return err == nil, err
		}
	}
	return true, nil
}

// regroup moves regroupAt through a span, as far as one change or the budget takes it.
func (p *partition) regroup(span jobtable.Job) error {
	q := p.queue
	p.regroupAt = max(p.regroupAt, span.Offset)
	if isUnread(&span) || span.State == jobtable.InWork || span.Key == 0 && q.settings.PerKey == 0 {
		q.spend(recordCost)
		p.regroupAt = span.End()
		return nil
	}

	part := span.Cut(p.regroupAt, span.End())
	for part.Key == 0 { // the queue has not needed the keys so far
		rec, ok, _, err := p.recordAt(p.regroupAt)
		if err != nil && damageEnd(p.regroupAt, err) == p.regroupAt {
			return err
		}
		if ok && rec.Key != nil {
			part = span.Cut(rec.Offset, rec.Offset+1)
			part.Key = hashKey(rec.Key)
			break
		}
		q.spend(recordCost)
		p.regroupAt++
		if p.regroupAt == span.End() || !q.hasBudget() {
			return nil
		}
	}
	job, err := p.apply(span, part, event{kind: requeued})
	if err == nil {
		p.regroupAt = job.End()
	}
	return err
}
