package queue

import (
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
)

// After a crash, any job that was in work may be a poison message, and at most one of them is. So the candidates run
// beside the other jobs, but only a quarter of those with the same number of crashes at a time. Each further crash then
// narrows the set. The one that is left has its last attempt alone, and only a crash during that makes it dead.

const (
	candidateAfter = 2 // crashes in a row
	candidateShare = 4
	maxCrashes     = 100
)

// poison is the jobs of a queue that were in work at candidateAfter or more crashes in a row.
type poison struct {
	waiting []leaseKey // may have jobs that are no longer candidates
	ranks   map[uint8]*rank
	alone   bool // the only lease excludes all others
	blocked bool // a job waits to run alone, so no other starts
}

// rank is the candidates with the same number of crashes.
type rank struct {
	open, inWork int
	peak         int // the most that were open at a time
}

// crashReason is the reason of a job that has crashed the process while it ran alone. That is alone in its queue.
func (q *Queue) crashReason() string {
	if len(q.coordinator.Queues()) > 1 {
		return "the process crashed during its last attempt; no other job of this queue was in work, but those of other " +
			"queues may have been"
	}
	return "the process crashed while only this record was in work"
}

// trackCandidate keeps partition.candidates and the ranks in step with a job's new state.
func (p *partition) trackCandidate(job *jobtable.Job) {
	q := p.queue
	old, wasCandidate := p.candidates[job.Offset]
	if job.State == jobtable.PoisonCandidate || job.State == jobtable.InWork && job.Crashes >= candidateAfter {
		if p.candidates == nil {
			p.candidates = map[int64]jobtable.Job{}
		}
		p.candidates[job.Offset] = *job
		q.poison.count(job, 1)
	} else if wasCandidate {
		delete(p.candidates, job.Offset)
	}
	if wasCandidate {
		q.poison.count(&old, -1)
	}

	if job.State == jobtable.PoisonCandidate && old.State != jobtable.PoisonCandidate {
		q.poison.waiting = append(q.poison.waiting, leaseKey{p, job.Offset})
		q.wake()
	}
}

func (s *poison) count(job *jobtable.Job, change int) {
	if s.ranks == nil {
		s.ranks = map[uint8]*rank{}
	}
	r := s.ranks[job.Crashes]
	if r == nil {
		r = new(rank)
		s.ranks[job.Crashes] = r
	}
	r.open += change
	if job.State == jobtable.InWork {
		r.inWork += change
	}
	if r.open == 0 {
		delete(s.ranks, job.Crashes)
	}
}

func (p *partition) dropCandidates() {
	for offset := range p.candidates {
		p.trackCandidate(&jobtable.Job{Offset: offset})
	}
}

// assignCandidates leases the poison candidates that may start now.
func (q *Queue) assignCandidates() {
	s := &q.poison
	s.blocked = false
	s.waiting = slices.DeleteFunc(s.waiting, func(key leaseKey) bool {
		return key.partition.candidates[key.offset].State != jobtable.PoisonCandidate
	})

	for _, key := range s.waiting { // starting one may add others, which wait for the next round
		p := key.partition
		isReady := p.isReady() // first, since its tasks may change the job
		job := p.candidates[key.offset]
		if job.State != jobtable.PoisonCandidate {
			continue
		}
		r := s.ranks[job.Crashes]
		r.peak = max(r.peak, r.open)
		if r.inWork*candidateShare >= r.peak || !isReady || p.awaitsRegrouping(&job) {
			continue
		}
		i := slices.IndexFunc(q.requests, func(r *request) bool {
			return r.wantsMore() && r.member.worksOn(p.topic) && r.wants(p)
		})
		if i < 0 {
			continue
		}

		alone := r.peak == 1 && p.rules().isExhausted(job.Attempts+1)
		if alone && len(q.leases) > 0 {
			s.blocked = q.hasLeaseThatEnds()
			if s.blocked {
				return
			}
			alone = false
		}
		if p.startCandidate(q.requests[i], job, alone) && alone {
			s.alone = true
			return
		}
	}
}

// hasLeaseThatEnds reports whether there is a lease other than those of handlers that overrun.
func (q *Queue) hasLeaseThatEnds() bool {
	for _, l := range q.leases {
		if !l.overrun {
			return true
		}
	}
	return false
}

// startCandidate leases a poison candidate to the request, and reports whether it could.
func (p *partition) startCandidate(r *request, job jobtable.Job, alone bool) bool {
	defer p.reportRemoved()
	c, result, err := p.prepareStart(job)
	switch {
	case err != nil:
		p.failTable(err)
	case result == foundJob:
		r.lease(p, &c, alone)
		return true
	default:
		p.queue.wake() // one that has got a slot is still a candidate
	}
	return false
}
