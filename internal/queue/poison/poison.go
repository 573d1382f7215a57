// Package poison finds the job that crashes the process. After a crash, any job that was in work may be a poison message, and
// at most one of them is. So the candidates run beside the other jobs, but only a quarter of those with the same number of
// crashes at a time. Each further crash then narrows the set. The one that is left has its last attempt alone, and only a crash
// during that makes it dead.
//
// The package counts the candidates in memory, and changes no job. Everything in it needs the queue's lock.
package poison

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// candidateShare limits the candidates in work: of those in one rank, one in candidateShare may run at a time.
const candidateShare = 4

// Candidates is the jobs of a queue that were in work at rules.CandidateAfter or more crashes in a row. The zero value has none.
type Candidates struct {
	IsAlone   bool // the only lease excludes all others
	IsBlocked bool // a job waits to run alone, so no other starts

	jobs    map[ledger.Key]jobtable.Job
	waiting []ledger.Key // may have jobs that are no longer candidates
	ranks   map[uint8]*rank
}

// rank is the candidates with the same number of crashes.
type rank struct {
	open, inWork int
	peak         int // the most that were open at a time
}

// IsExclusive reports whether a job runs alone, or waits to.
func (c *Candidates) IsExclusive() bool { return c.IsAlone || c.IsBlocked }

// Track updates the set of candidates after a change of a job. It reports whether the job has just begun to wait for its turn as a
// candidate.
func (c *Candidates) Track(p *ledger.Partition, job *jobtable.Job) (isNew bool) {
	key := p.Key(job.Offset)
	old, wasCandidate := c.jobs[key]
	if job.State == jobtable.PoisonCandidate || (job.State == jobtable.InWork && job.Crashes >= rules.CandidateAfter) {
		if c.jobs == nil {
			c.jobs = map[ledger.Key]jobtable.Job{}
			c.ranks = map[uint8]*rank{}
		}
		c.jobs[key] = *job
		c.count(job, 1)
	} else if wasCandidate {
		delete(c.jobs, key)
	}
	if wasCandidate {
		c.count(&old, -1)
	}

	isNew = job.State == jobtable.PoisonCandidate && old.State != jobtable.PoisonCandidate
	if isNew {
		c.waiting = append(c.waiting, key)
	}
	return isNew
}

func (c *Candidates) count(job *jobtable.Job, change int) {
	r := c.ranks[job.Crashes]
	if r == nil {
		r = new(rank)
		c.ranks[job.Crashes] = r
	}
	r.open += change
	if job.State == jobtable.InWork {
		r.inWork += change
	}
	if r.open == 0 {
		delete(c.ranks, job.Crashes)
	}
}

// Drop forgets the candidates of a partition.
func (c *Candidates) Drop(p *ledger.Partition) {
	for key := range c.jobs {
		if key.Partition == p {
			c.Track(p, &jobtable.Job{Offset: key.Offset})
		}
	}
}

// Waiting returns the candidates that wait for their turn, the oldest first. The list is valid until the next call.
func (c *Candidates) Waiting() []ledger.Key {
	c.waiting = slices.DeleteFunc(c.waiting, func(key ledger.Key) bool {
		_, isWaiting := c.WaitingAt(key)
		return !isWaiting
	})
	return c.waiting
}

// WaitingAt returns a job, if it is a candidate that waits for its turn.
func (c *Candidates) WaitingAt(key ledger.Key) (_ jobtable.Job, ok bool) {
	job := c.jobs[key]
	return job, job.State == jobtable.PoisonCandidate
}

// TurnOf reports whether a candidate may start, given how many candidates of its rank are in work. isOnlyOne says that its rank has never
// had more than one candidate at a time.
func (c *Candidates) TurnOf(job *jobtable.Job) (mayStart, isOnlyOne bool) {
	r := c.ranks[job.Crashes]
	r.peak = max(r.peak, r.open)
	return r.inWork*candidateShare < r.peak, r.peak == 1
}
