package queue

import (
	"iter"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// A record is a duplicate if, when it arrived, a job with its id was open or had been accepted within DedupWindow. The
// queue may read it much later. So an id outlives its job for as long as records that arrived before are unread, and
// arrivals.go knows when those arrived.

// idOwner is the job that has an id, or has had it last.
type idOwner struct {
	jobtable.Owner
	partition *partition // attached
}

// ownersOf yields the owner of an id in each topic that has one. It ends after an error.
func (q *Queue) ownersOf(id string) iter.Seq2[idOwner, error] {
	return func(yield func(idOwner, error) bool) {
		q.noteFirstArrivals()
		for _, name := range q.settings.Topics {
			t := q.topics[name]
			if t == nil || len(t.partitions) == 0 {
				continue
			}
			owner, err := q.ownerIn(t, id)
			if (owner.partition != nil || err != nil) && (!yield(owner, err) || err != nil) {
				return
			}
		}
	}
}

// ownerIn returns an owner without a partition if the topic has none.
func (q *Queue) ownerIn(t *topic, id string) (idOwner, error) {
	if err := q.loadTopic(t); err != nil {
		return idOwner{}, err
	}
	owner, found, err := t.jobs.Owner(id)
	if !found || int(owner.Partition) >= len(t.partitions) {
		return idOwner{}, err
	}
	p := t.partitions[owner.Partition]
	if p.isAttached {
		return idOwner{owner, p}, nil
	}
	if err := p.attach(); err != nil {
		return idOwner{}, err
	}
	return q.ownerIn(t, id) // attaching may have ended the job
}

// isDuplicate reports whether another job blocks the id of a record. rec is nil for a dead job that would come back now. If
// it is no duplicate, and will be open, the id is free for it afterwards.
func (p *partition) isDuplicate(id string, rec *Record, willBeOpen bool) (bool, error) {
	for owner, err := range p.queue.ownersOf(id) {
		if err != nil {
			return false, err
		}
		other := owner.partition
		isItself := rec != nil && other == p && owner.Offset == rec.Offset // it is read again after a rewind
		if !isItself {
			blocks, err := p.isBlockedBy(other, id, &owner.Owner, rec)
			if blocks && rec != nil {
				p.queue.tellIntakes(id, Place{p.tp, rec.Offset}, Place{other.tp, owner.Offset})
				p.queue.duplicates.add(leaseKey{p, rec.Offset}, leaseKey{other, owner.Offset})
			}
			if blocks || err != nil {
				return blocks, err
			}
		}
		if !willBeOpen {
			continue
		}
		if err := other.forget(id, owner.Owner); err != nil {
			return false, err
		}
	}
	return false, nil
}

// forget frees an id for its next job. It need not block earlier records any more, since that job does so.
func (p *partition) forget(id string, owner jobtable.Owner) error {
	p.markUnsaved()
	return p.table.Forget(id, owner)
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
func (p *partition) endID(job *jobtable.Job, e *event) {
	q := p.queue
	if sabotage.On(sabotage.IDForgotten) {
		return
	}
	owner := jobtable.Owner{Location: jobtable.Location{Offset: job.Offset}}
	ended := q.now.wall
	if e.receipt == nil {
		q.noteArrivals()
		owner.Event = q.arrivals.seal()
	} else {
		// Only the marks up to the table's last commit are known to be from before the end. In doubt a record runs.
		owner.Event = p.storedEvent
		ended = e.receipt.Time
	}

	switch {
	case e.kind == accepted && q.settings.DedupWindow > 0:
		owner.List = jobtable.AcceptedIDs
		owner.Time = ended
		owner.Attempts = job.Attempts
		q.arrivals.lastAccept = max(q.arrivals.lastAccept, ended)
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
		if !ok || list == jobtable.AcceptedIDs && q.isKept(first.At, q.settings.DedupWindow) {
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
