package queue

import (
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// A record is a duplicate if, when it arrived, a job with its id was open or had been accepted within DedupWindow. The
// queue may read it much later. So an id outlives its job for as long as records that arrived before are unread, and
// arrivals.go knows when those arrived.

// isDuplicate reports whether another job blocks the id of a record. rec is nil for a dead job that would come back now. If
// it is no duplicate, and will be open, the id is free for it afterwards.
func (p *partition) isDuplicate(id string, rec *Record, willBeOpen bool) (bool, error) {
	q := p.queue
	q.noteFirstArrivals()
	for _, name := range q.settings.Topics {
		t := q.topics[name]
		if t == nil || len(t.partitions) == 0 {
			continue
		}
		if err := q.loadTopic(t); err != nil {
			return false, err
		}
		owner, found, err := t.jobs.Owner(id)
		if err != nil {
			return false, err
		}
		if !found || int(owner.Partition) >= len(t.partitions) {
			continue
		}

		other := t.partitions[owner.Partition]
		if err := other.attach(); err != nil {
			return false, err
		}
		isItself := rec != nil && other == p && owner.Offset == rec.Offset // it is read again after a rewind
		if !isItself {
			blocks, err := p.isBlockedBy(other, id, &owner, rec)
			if blocks || err != nil {
				return blocks, err
			}
		}
		if !willBeOpen {
			continue
		}
		// The id need not block earlier records any more: its next job does that.
		if err := other.table.Forget(id, owner); err != nil {
			return false, err
		}
		other.markUnsaved()
	}
	return false, nil
}

// isBlockedBy reports whether the owner of an id, which is in the partition other, makes a record of p a duplicate.
func (p *partition) isBlockedBy(other *partition, id string, owner *jobtable.Owner, rec *Record) (bool, error) {
	q := p.queue
	if owner.IsOpen() {
		return other.hasOpenJob(id, owner.Offset)
	}

	at := arrival{event: never, wall: q.now.wall}
	if rec != nil {
		var err error
		at, err = p.arrivalOf(rec)
		if err != nil {
			return false, err
		}
	}
	isInWindow := owner.List == jobtable.AcceptedIDs && q.isInWindow(owner.Time, at.wall)
	return at.event <= owner.Event || isInWindow, nil
}

// hasOpenJob checks the owner of an id. The partition may have been restarted, or its first records removed.
func (p *partition) hasOpenJob(id string, offset int64) (bool, error) {
	job, err := p.table.GetSingle(offset)
	if !job.IsOpen() || job.ID != id {
		return false, err
	}
	if p.look() && offset < p.bounds.Start { // maintenance would later free the id of another job
		return false, p.dropRecords(job, offset, offset+1, true)
	}
	return true, nil
}

// isInWindow reports whether an id that was accepted at one time of the wall clock is remembered at another.
func (q *Queue) isInWindow(accepted, at int64) bool {
	window := q.settings.DedupWindow
	return window > 0 && kafka.Elapsed(accepted, at) < window
}

// endID follows the end of an open job with an id. The table has freed the id.
func (p *partition) endID(job *jobtable.Job, isAccepted bool) {
	q := p.queue
	if sabotage.On(sabotage.IDForgotten) {
		return
	}
	q.noteArrivals()
	owner := jobtable.Owner{Location: jobtable.Location{Offset: job.Offset}, Event: q.arrivals.seal()}
	switch {
	case isAccepted && q.settings.DedupWindow > 0:
		owner.List = jobtable.AcceptedIDs
		owner.Time = q.now.wall
		owner.Attempts = job.Attempts
		q.arrivals.lastAccept = max(q.arrivals.lastAccept, q.now.wall)
		p.needsMaintenance() // for its timer
	case len(q.arrivals.marked) > 0:
		owner.List = jobtable.FreedIDs
		p.enlist(&q.arrivals.waiting, &p.awaitsArrivals)
	default:
		return
	}
	p.table.Remember(job.ID, owner)
}

// forgetID removes one id that can block no record any more.
func (p *partition) forgetID() (worked bool, err error) {
	q := p.queue
	for _, list := range [...]jobtable.Index{jobtable.FreedIDs, jobtable.AcceptedIDs} {
		first, ok, err := p.table.FirstEntry(list)
		if err != nil {
			return false, err
		}
		if !ok || list == jobtable.AcceptedIDs && q.isInWindow(first.At, q.now.wall) {
			continue
		}

		earliest, err := q.earliestArrival()
		if err != nil {
			return false, err
		}
		mayBlock := earliest.event <= first.At
		if list == jobtable.AcceptedIDs {
			mayBlock = earliest.wall <= first.At || q.isInWindow(first.At, earliest.wall)
		}
		if mayBlock {
			p.enlist(&q.arrivals.waiting, &p.awaitsArrivals)
			continue
		}
		p.markUnsaved()
		q.spend(jobCost)
		return true, p.table.ForgetEntry(list, first)
	}
	return false, nil
}
