package queue

import (
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
)

// rotation has the partitions of a topic take turns.
type rotation struct {
	active      []*partition // those that may have a record to deliver, in the order of their turns
	undecidedIn int64        // the turn in which a partition was last undecided
}

// assign creates leases for the waiting requests, and reports whether any has got some.
func (q *Queue) assign() (hasAttempts bool) {
	if !q.members.HasRequests() || q.poison.IsAlone || q.ledger.Settings.Paused || !q.ledger.MayCommitAttempts() {
		return false
	}
	q.ledger.Records.Reset()
	q.assignCandidates()
	return q.members.Serve(q.leaseFrom)
}

// leaseFrom is a member.Chooser. It parks the partitions that have no job.
func (q *Queue) leaseFrom(r *member.Request, topic *ledger.Topic) (found, isUndecided bool) {
	t := q.rotations[topic]
	for {
		i := slices.IndexFunc(t.active, func(p *partition) bool { return r.Wants(p.Partition) })
		if i < 0 {
			return false, t.undecidedIn == q.ledger.Turn
		}
		t.active[0], t.active[i] = t.active[i], t.active[0]
		p := t.active[0]
		c, result := p.nextJob()
		if result == undecided {
			t.undecidedIn = q.ledger.Turn
			q.isUndecided = true
			t.active = t.active[1:]
			p.active = false // it has been woken
			continue
		}
		if result == foundNone {
			t.active = t.active[1:]
			p.park()
			continue
		}

		if !r.MakeRoomFor(p.Partition, &c.span) {
			p.waitedLast = false // the job is the first of the next set
			return true, false
		}
		p.start(r, &c, false)
		// With many large batches, each would be read again for its next job.
		keepsTurn := c.record.Offset < c.record.Batch.LastOffset() && c.span.State == jobtable.Fresh && q.coordinator.cache.IsCrowded()
		if len(t.active) > 1 && !keepsTurn {
			t.active = append(t.active[1:], p)
		}
		return true, false
	}
}

// assignCandidates leases the poison candidates that may start now.
func (q *Queue) assignCandidates() {
	q.poison.IsBlocked = false
	for _, key := range q.poison.Waiting() { // starting one may add others, which wait for the next round
		p := own(key.Partition)
		isReady := p.isReady() // first, since its tasks may change the job
		job, isWaiting := q.poison.WaitingAt(key)
		if !isWaiting {
			continue
		}
		mayStart, isOnlyOne := q.poison.TurnOf(&job)
		if !mayStart || !isReady || p.parts.grouping.HoldsBack(&job) {
			continue
		}
		r := q.members.RequestFor(p.Partition)
		if r == nil {
			continue
		}

		alone := isOnlyOne && p.Rules().IsExhausted(job.Attempts+1)
		if alone && q.leases.Len() > 0 {
			q.poison.IsBlocked = q.leases.HasOneThatEnds()
			if q.poison.IsBlocked {
				return
			}
			alone = false
		}
		if p.startCandidate(r, job, alone) && alone {
			q.poison.IsAlone = true
			return
		}
	}
}

// startCandidate leases a poison candidate to the request, and reports whether it could.
func (p *partition) startCandidate(r *member.Request, job jobtable.Job, alone bool) bool {
	defer p.reportRemoved()
	c, result, err := p.prepareStart(job)
	switch {
	case err != nil:
		p.FailTable(err)
	case result == foundJob:
		p.start(r, &c, alone)
		return true
	default:
		p.queue.wake() // one that has got a slot is still a candidate
	}
	return false
}
