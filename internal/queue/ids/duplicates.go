package ids

import (
	"iter"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A record is a duplicate if, when it arrived, a job with its id was open or had been accepted within DedupWindow. The queue may read the
// record much later. So the queue remembers the id of a finished job for as long as records that arrived before the job's end are unread.
// arrivals.go tracks when records arrived.

// idOwner is the job that has an id, or has had it last.
type idOwner struct {
	jobtable.Owner
	partition *ledger.Partition // attached
}

// ownersOf yields the owner of an id in each topic that has one. It ends after an error.
func (r *Registry) ownersOf(id string) iter.Seq2[idOwner, error] {
	return func(yield func(idOwner, error) bool) {
		r.noteFirstArrivals()
		for _, name := range r.queue.Settings.Topics {
			t := r.queue.Topics[name]
			if t == nil || len(t.Partitions) == 0 {
				continue
			}
			owner, err := r.ownerIn(t, id)
			if (owner.partition != nil || err != nil) && (!yield(owner, err) || err != nil) {
				return
			}
		}
	}
}

// ownerIn returns the owner of an id in one topic. The result's partition is nil if the topic has no owner.
func (r *Registry) ownerIn(t *ledger.Topic, id string) (idOwner, error) {
	if err := r.queue.LoadTopic(t); err != nil {
		return idOwner{}, err
	}
	owner, found, err := t.Jobs.Owner(id)
	if !found || int(owner.Partition) >= len(t.Partitions) {
		return idOwner{}, err
	}
	p := t.Partitions[owner.Partition]
	if p.IsAttached {
		return idOwner{owner, p}, nil
	}
	if err := p.Attach(); err != nil {
		return idOwner{}, err
	}
	return r.ownerIn(t, id) // attaching may have ended the job
}

// Blocker returns the job that blocks the id of a record. Its Partition is nil if there is none. rec is nil if the question is about a
// dead job that would be revived now. If nothing blocks the id and willBeOpen is set, Blocker also frees the id for the job.
func (r *Registry) Blocker(p *ledger.Partition, id string, rec *records.Record, willBeOpen bool) (Claim, error) {
	for owner, err := range r.ownersOf(id) {
		if err != nil {
			return Claim{}, err
		}
		other := owner.partition
		isItself := rec != nil && other == p && owner.Offset == rec.Offset // it is read again after a rewind
		if !isItself {
			if blocks, err := r.isBlockedBy(p, other, id, &owner.Owner, rec); err != nil {
				return Claim{}, err
			} else if blocks {
				return owner.claim(id), nil
			}
		}
		if !willBeOpen {
			continue
		}
		if err := forget(other, id, owner.Owner); err != nil {
			return Claim{}, err
		}
	}
	if rec == nil { // the caller has had the queue read its partitions
		return Claim{}, nil
	}
	return r.unreadHolder(p, id), nil
}

// forget frees an id for its next job. The old owner no longer needs to block earlier records, since the next job blocks them.
func forget(p *ledger.Partition, id string, owner jobtable.Owner) error {
	p.MarkUnsaved()
	return p.Table.Forget(id, owner)
}

// isBlockedBy reports whether the owner of an id, which is in the partition other, makes a record of p a duplicate.
func (r *Registry) isBlockedBy(p, other *ledger.Partition, id string, owner *jobtable.Owner, rec *records.Record) (bool, error) {
	q := p.Queue
	if owner.IsOpen() {
		return HasOpenJob(other, id, owner.Offset)
	}

	at := arrival{event: ledger.Never, wall: q.Now.Wall}
	if rec != nil {
		var err error
		at, err = arrivalOf(p, rec)
		if err != nil {
			return false, err
		}
	}
	isInWindow := owner.List == jobtable.AcceptedIDs && q.IsInWindow(owner.Time, at.wall)
	if isInWindow && rec != nil {
		isStart, err := r.IsStart(p, rec.Offset, id)
		if err != nil {
			return false, err
		}
		isInWindow = !isStart
	}
	return at.event <= owner.Event || isInWindow, nil
}

// HasOpenJob reports whether the job at an offset is open and has the id. The table's owner of an id can be out of date, since the
// partition may have been restarted, or its first records removed.
func HasOpenJob(p *ledger.Partition, id string, offset int64) (bool, error) {
	job, err := p.Table.GetSingle(offset)
	if !job.IsOpen() || job.ID != id {
		return false, err
	}
	if p.Look() && offset < p.Bounds.Start { // maintenance would later free the id of another job
		return false, p.DropRecords(job, offset, offset+1, true)
	}
	return true, nil
}

// End remembers the id of an open job that has just ended, if the id can still make a record a duplicate. That is so within DedupWindow
// after a success, and while records that arrived earlier are unread. The table has already freed the id.
func (r *Registry) End(p *ledger.Partition, job *jobtable.Job, e *rules.Event) {
	q := p.Queue
	if sabotage.On(sabotage.IDForgotten) {
		return
	}
	owner := jobtable.Owner{Offset: job.Offset}
	ended := q.Now.Wall
	if e.Voucher == nil {
		r.NoteArrivals()
		owner.Event = r.arrivals.seal()
	} else {
		// Only the marks up to the table's last commit are known to be from before the end. In doubt a record runs.
		owner.Event = r.of(p).storedEvent
		ended = e.Voucher.Time
	}

	switch {
	case e.Kind == rules.Accepted && q.Settings.DedupWindow > 0:
		owner.List = jobtable.AcceptedIDs
		owner.Time = ended
		owner.Attempts = job.Attempts
		r.arrivals.noteTime(q.Now.Wall)
		r.arrivals.lastAccept = max(r.arrivals.lastAccept, ended)
		p.NeedsMaintenance() // for its timer
		keepKinds(p, job, ended)
		noteIfUndoable(p, job, ended)
	case len(r.arrivals.marked) > 0:
		owner.List = jobtable.FreedIDs
		ledger.Enlist(&r.arrivals.waiting, p, &r.of(p).awaitsArrivals)
	default:
		return
	}
	p.Table.Remember(job.ID, owner)
}

// ForgetExpired removes one id that can block no record any more.
func (r *Registry) ForgetExpired(p *ledger.Partition) (worked bool, err error) {
	q := p.Queue
	for _, list := range [...]jobtable.Index{jobtable.FreedIDs, jobtable.AcceptedIDs} {
		first, ok, err := p.Table.FirstEntry(list)
		if err != nil {
			return false, err
		}
		if !ok || (list == jobtable.AcceptedIDs && q.IsKept(first.At, q.Settings.DedupWindow)) {
			continue
		}

		earliest, err := r.earliestArrival()
		if err != nil {
			return false, err
		}
		mayBlock := earliest.event <= first.At
		if list == jobtable.AcceptedIDs {
			mayBlock = earliest.wall <= first.At || q.IsInWindow(first.At, earliest.wall)
		}
		if mayBlock {
			ledger.Enlist(&r.arrivals.waiting, p, &r.of(p).awaitsArrivals)
			continue
		}
		p.MarkUnsaved()
		q.Spend(ledger.JobCost)
		return true, p.Table.ForgetEntry(list, first)
	}
	return false, nil
}

// NextExpiry returns when ForgetExpired is next worth a commit, by Clock.Elapsed.
func (r *Registry) NextExpiry(p *ledger.Partition) int64 {
	if r.of(p).awaitsArrivals {
		return ledger.Never
	}
	return p.FirstKeptUntil(jobtable.AcceptedIDs, kafka.SaturatingAdd(r.queue.Settings.DedupWindow, ledger.ForgetSlack))
}
