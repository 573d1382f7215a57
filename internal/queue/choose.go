package queue

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// rotation is the round-robin order in which the partitions of a topic deliver jobs.
type rotation struct {
	active      []*partition // those that may have a record to deliver, in the order of their turns
	undecidedIn int64        // the turn in which a partition was last undecided
}

// assign creates leases for the waiting requests, and reports whether any request got a lease.
func (q *Queue) assign() (hasAttempts bool) {
	if !q.members.HasRequests() || q.poison.IsAlone || q.ledger.Settings.Paused || !q.ledger.MayCommitAttempts() {
		return false
	}
	q.ledger.Records.Reset()
	q.assignCandidates()
	return q.members.Serve(q.leaseFrom)
}

// leaseFrom leases the next job of a topic to the request, and parks the partitions that have no job. It is a member.Chooser.
func (q *Queue) leaseFrom(r *member.Request, topic *ledger.Topic) (found, isUndecided bool) {
	t := q.rotations[topic]
	for {
		i := slices.IndexFunc(t.active, func(p *partition) bool { return r.Wants(p.Partition) && !p.hasNothingFor(r.Kinds()) })
		if i < 0 {
			return false, t.undecidedIn == q.ledger.Turn
		}
		t.active[0], t.active[i] = t.active[i], t.active[0]
		p := t.active[0]
		c, result := p.nextJob(r.Kinds())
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
			p.stayForOthers(r.Kinds())
			continue
		}

		if !r.MakeRoomFor(p.Partition, &c.span) {
			p.waitedLast = false // the job is the first of the next set
			return true, false
		}
		p.start(r, &c, false)
		// In a crowded cache, a partition keeps its turn until its batch is used up. Otherwise, with many large batches, each batch would
		// be read again for its next job.
		keepsTurn := c.record.Offset < c.record.Batch.LastOffset() && c.span.State == jobtable.Fresh && q.coordinator.cache.IsCrowded()
		if len(t.active) > 1 && !keepsTurn {
			t.active = append(t.active[1:], p)
		}
		return true, false
	}
}

// refusal records that, in one turn, a partition had no job for a worker with these kinds, although it has jobs for other workers.
type refusal struct {
	turn  int64
	kinds *kinds.Set
}

func (p *partition) hasNothingFor(of *kinds.Set) bool { return p.refusal == refusal{p.Queue.Turn, of} }

// stayForOthers reactivates a partition that has just been parked, if it has jobs that the worker with these kinds does not run. Nothing
// would wake the partition when a worker of other kinds asks, so it has to keep its turns.
func (p *partition) stayForOthers(of *kinds.Set) {
	if of == nil || p.active || !p.IsRecovered || p.Table.Spans(jobtable.Ready.Index())+p.Table.Spans(jobtable.Fresh.Index()) == 0 {
		return
	}
	p.activate()
	p.refusal = refusal{p.Queue.Turn, of}
}

// endRefusal lets the worker that the partition has refused in this turn try again. Call it after a change that may make a job available
// to that worker.
func (p *partition) endRefusal() {
	if p.refusal.turn == p.Queue.Turn {
		p.refusal = refusal{}
		p.queue.members.WakeForRequests()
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
		r := q.members.RequestFor(p.Partition, func(of *kinds.Set) bool { return p.mayGiveCandidate(&job, of) })
		if r == nil {
			continue
		}

		alone := isOnlyOne && p.Rules().ForKind(q.kinds.MaxAttemptsAt(p.Partition, job.Offset)).IsExhausted(job.Attempts+1)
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

// mayGiveCandidate reports whether a poison candidate may go to a worker with these kinds. Candidates are few, and need no line.
func (p *partition) mayGiveCandidate(job *jobtable.Job, of *kinds.Set) bool {
	if of == nil {
		return true
	}
	rec, ok := p.KnownRecordAt(job.Offset)
	if !ok {
		return true // prepareStart deals with that
	}
	end := p.queue.kinds.WaitOf(of, job, &rec)
	if end > 0 {
		p.WakeAt(end)
	}
	return end == 0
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
		p.queue.wake() // a job that has only been given a slot is still a candidate
	}
	return false
}
