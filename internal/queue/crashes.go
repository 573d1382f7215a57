package queue

import (
	"slices"

	"github.com/runnelmq/runnel/internal/meta"
)

// A crash casts suspicion on all jobs in work, and at most one of them is to blame. So suspects run beside the other
// jobs, but only a quarter of those with the same number of crashes at a time. Each further crash then narrows the set.
// The one that is left has its last attempt alone, and only a crash during that makes it dead.

const (
	suspectAfter = 2 // crashes in a row
	suspectShare = 4
	maxCrashes   = 100
)

// suspects is the jobs of a queue that were in work at suspectAfter or more crashes in a row.
type suspects struct {
	waiting []leaseKey // may have jobs that are no longer suspects
	ranks   map[uint8]*rank
	alone   bool // the only lease excludes all others
	blocked bool // a job waits to run alone, so no other starts
}

// rank is the suspects with the same number of crashes.
type rank struct {
	open, inWork int
	peak         int // the most that were open at a time
}

// claim keeps partition.claimed and what is counted of it in step with a job's new state.
func (p *partition) claim(job meta.Job) {
	q := p.queue
	old, wasClaimed := p.claimed[job.Offset]
	if job.State == meta.JobInWork || job.State == meta.JobSuspect {
		if p.claimed == nil {
			p.claimed = map[int64]meta.Job{}
		}
		p.claimed[job.Offset] = job
		q.countClaim(&job, 1)
	} else {
		delete(p.claimed, job.Offset)
	}
	if wasClaimed {
		q.countClaim(&old, -1)
	}

	if job.State == meta.JobSuspect && old.State != meta.JobSuspect {
		q.suspects.waiting = append(q.suspects.waiting, leaseKey{p, job.Offset})
		q.wake()
	}
}

func (q *Queue) countClaim(job *meta.Job, change int) {
	if job.State == meta.JobInWork && job.ID != "" {
		q.idsInWork += change
	}
	if job.Crashes < suspectAfter {
		return
	}

	if q.suspects.ranks == nil {
		q.suspects.ranks = map[uint8]*rank{}
	}
	r := q.suspects.ranks[job.Crashes]
	if r == nil {
		r = new(rank)
		q.suspects.ranks[job.Crashes] = r
	}
	r.open += change
	if job.State == meta.JobInWork {
		r.inWork += change
	}
	if r.open == 0 {
		delete(q.suspects.ranks, job.Crashes)
	}
}

func (p *partition) dropClaims() {
	for offset := range p.claimed {
		p.claim(meta.Job{Offset: offset})
	}
}

// afterCrash gives a job its next state that was in work when the last process ended.
func (p *partition) afterCrash(old, job meta.Job) {
	q := p.queue
	wasAlone := job.Alone
	wasDraining := job.Draining
	job.Alone = false
	job.Draining = false
	job.Waited = false

	switch {
	case job.Cancelled:
		_ = p.remove(old) // it is not held
		return
	case wasDraining:
		job.Attempts--
	case wasAlone && q.exhausted(job.Attempts):
		p.kill(old, job, "the process crashed while only this record was in work")
		return
	default:
		job.Crashes = min(job.Crashes+1, maxCrashes)
		if q.exhausted(job.Attempts) { // a suspect gets further attempts: another job may have been the cause
			job.Crashes = max(job.Crashes, suspectAfter)
		}
	}
	p.makeReady(old, job, q.now.wall)
}

// assignSuspects leases the suspects that may start now.
func (q *Queue) assignSuspects() {
	s := &q.suspects
	s.blocked = false
	s.waiting = slices.DeleteFunc(s.waiting, func(key leaseKey) bool {
		return key.partition.claimed[key.offset].State != meta.JobSuspect
	})

	for _, key := range s.waiting { // starting one may add others, which wait for the next round
		p := key.partition
		job := p.claimed[key.offset]
		if job.State != meta.JobSuspect {
			continue
		}
		r := s.ranks[job.Crashes]
		r.peak = max(r.peak, r.open)
		if r.inWork*suspectShare >= r.peak || !p.isReady() || p.isRegrouping() {
			continue
		}
		i := slices.IndexFunc(q.requests, func(r *request) bool {
			return r.wantsMore() && r.member.worksOn(p.topic) && r.wants(p)
		})
		if i < 0 {
			continue
		}

		alone := r.peak == 1 && q.exhausted(job.Attempts+1)
		if alone && len(q.leases) > 0 {
			s.blocked = q.hasLeaseThatEnds()
			if s.blocked {
				return
			}
			alone = false
		}
		if p.startSuspect(q.requests[i], key.offset, alone) && alone {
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

// startSuspect leases a suspect to the request, and reports whether it could.
func (p *partition) startSuspect(r *request, offset int64, alone bool) bool {
	job := p.claimed[offset] // the partition's chores may have changed it
	if job.State != meta.JobSuspect {
		return false
	}
	rec, ok, err := p.prepareStart(job, nil)
	if err != nil {
		p.failBook(err)
	}
	if ok {
		r.lease(p, candidate{rec, &job}, alone)
	}
	return ok
}
