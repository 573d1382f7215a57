package member

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/gather"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A round serves the requests in these steps: BeginRound, Serve, EndExpiredRequests, the commit, Settle, HandOut, and without the lock
// Served.Deliver.

// BeginRound notes that a round has begun, so that a request that arrives from now on asks for another round.
func (s *Set) BeginRound() {
	s.wakeAsked = false
	s.drained = slices.Delete(s.drained, 0, len(s.drained))
	if s.wishes.recheckAt <= s.queue.Now.Elapsed {
		s.updateSettings()
	}
}

// maxIdleJobs limits what one request counts in Idle, since a client may ask for any number.
const maxIdleJobs = 10_000

// Idle returns how many jobs the waiting requests could take now.
func (s *Set) Idle() (jobs int64) {
	if s.queue.Settings.Paused {
		return 0
	}
	for _, r := range s.requests {
		if !r.member.pacer.Next().After(s.queue.Now.Time) {
			jobs += int64(min(r.max, maxIdleJobs))
		}
	}
	return jobs
}

// HasRequests reports whether a request waits.
func (s *Set) HasRequests() bool { return len(s.requests) > 0 }

// WakeForRequests asks for a round if a request waits.
func (s *Set) WakeForRequests() {
	if len(s.requests) > 0 && !s.wakeAsked {
		s.wakeAsked = true
		s.queue.Wake()
	}
}

// RequestFor returns the oldest request that can take a job of the partition now, and whose kinds fit, or nil.
func (s *Set) RequestFor(p *ledger.Partition, fits func(*kinds.Set) bool) *Request {
	for _, r := range s.requests {
		if r.wantsMore() && r.member.worksOn(p.Topic) && r.Wants(p) && fits(r.Kinds()) {
			return r
		}
	}
	return nil
}

// Chooser leases one job of a topic to a request. If the job does not fit into the request's set, found is true but nothing is leased.
// isUndecided says that the budget ran out during the search.
type Chooser func(r *Request, t *ledger.Topic) (found, isUndecided bool)

// usualRequests is the initial capacity of the list of requests that a round serves.
const usualRequests = 64

// Serve offers jobs to the waiting requests, and reports whether any has leases, which then need a commit.
func (s *Set) Serve(choose Chooser) (hasAttempts bool) {
	exclusive := s.poison.IsExclusive()
	s.serving = make([]*Request, 0, min(len(s.requests), usualRequests))
	roundIsFull := func() bool { return len(s.serving) > 0 && s.queue.Records.IsFull() }
	var drained *Member // it has just found nothing, so its next requests need not look
	s.requests = slices.DeleteFunc(s.requests, func(r *Request) bool {
		if !exclusive && r.member != drained && !roundIsFull() {
			isDrained := r.fill(choose)
			if isDrained {
				drained = r.member
				s.drained = append(s.drained, drained)
			}
		}
		if len(r.leases) == 0 {
			return false
		}
		s.serving = append(s.serving, r)
		return true
	})

	if roundIsFull() {
		s.queue.Wake() // for the other requests
	}
	return len(s.serving) > 0
}

// fill leases jobs to the request, and reports whether the member has no more in this round. The topics take turns,
// unless they have priorities.
func (r *Request) fill(choose Chooser) (isDrained bool) {
	m := r.member
	if m.prioritize {
		m.turn = 0
	}
	emptyTopics := 0 // in a row
	for emptyTopics < len(m.topics) {
		if !r.wantsMore() || (len(r.leases) > 0 && m.set.queue.Records.IsFull()) {
			return false
		}
		before := len(r.leases)
		found, isUndecided := choose(r, m.topics[m.turn])
		if isUndecided && m.prioritize {
			return true // no later topic may go first
		}
		if found && len(r.leases) == before {
			return false // the job is for the next request, so its topic keeps the turn
		}
		if !found || !m.prioritize {
			m.turn = (m.turn + 1) % len(m.topics)
		}
		if found {
			emptyTopics = 0
		} else {
			emptyTopics++
		}
	}
	return true
}

// EndExpiredRequests ends the requests whose wait is over, and for which Serve has found no job.
func (s *Set) EndExpiredRequests() {
	s.requests = slices.DeleteFunc(s.requests, func(r *Request) bool {
		if r.isExpiring {
			s.core.NoteFreeWorker()
			r.timedOut = true
			r.cancel()
		}
		return r.isExpiring
	})
}

// Served is the requests that get their leases in one round.
type Served struct {
	set            *Set
	requests       []*Request
	arrivals       int64 // see gatherer.await
	severalWorkers bool
}

// Settle returns the requests that get their leases after a commit. The commit released the lock, so meanwhile requests may have ended
// and jobs may have been cancelled. No job is delivered without a durable attempt. A request that is left without a lease goes back to
// the front of the waiting requests.
func (s *Set) Settle(commitErr error) Served {
	var empty []*Request
	served := slices.DeleteFunc(s.serving, func(r *Request) bool {
		if r.ended {
			return true
		}
		r.leases = slices.DeleteFunc(r.leases, func(l *lease.Lease) bool {
			// An overdue job keeps its attempt, since its successor has begun a new burst.
			if commitErr != nil || (l.Job().Is(jobtable.Cancelled) && !l.Job().MayStillSucceed()) {
				l.End(lease.Ack{Type: lease.Return})
			}
			if l.HasEnded() {
				r.member.pacer.Undo()
			}
			return l.HasEnded()
		})
		if len(r.leases) == 0 {
			empty = append(empty, r)
		}
		return len(r.leases) == 0
	})
	s.serving = nil

	if len(empty) > 0 {
		s.requests = append(empty, s.requests...)
		if commitErr == nil {
			s.queue.Wake()
		}
	}
	return Served{set: s, requests: served}
}

// HandOut starts the leases and ends the requests. The caller must then release the lock and call Deliver.
func (served *Served) HandOut(now time.Time) {
	s := served.set
	served.arrivals = s.gatherer.arrivals.Load()
	for _, r := range served.requests {
		s.leases.HandOut(r.leases, now)
		r.ended = true
	}
	served.severalWorkers = len(served.requests)+len(s.requests) > 1
}

// Deliver wakes the callers of the served requests. If there are several workers, it waits briefly for their next requests, so that these
// share the next round. Call it without the lock, because a worker's first step is to take the lock again. syncTime is how long the
// commit took.
func (served *Served) Deliver(syncTime time.Duration) {
	for _, r := range served.requests {
		r.done <- struct{}{}
	}
	if served.severalWorkers {
		served.set.gatherer.await(served.arrivals, len(served.requests), syncTime)
	}
}

// gatherer makes the dispatcher wait for the workers of the last round, so that all workers with quick jobs join the next round.
// Otherwise the first worker to finish would start a sync for itself. Only the dispatcher calls await.
type gatherer struct {
	waiter   gather.Waiter
	arrivals atomic.Int64 // requests so far
	goal     atomic.Int64 // the number of arrivals at which the dispatcher is woken
}

// arrive counts a request.
func (g *gatherer) arrive() {
	if n := g.arrivals.Add(1); n == g.goal.Load() {
		g.waiter.Wake()
	}
}

// await waits for the next requests of a number of workers. before is the number of arrivals before they got their jobs.
func (g *gatherer) await(before int64, workers int, syncTime time.Duration) {
	g.goal.Store(before + int64(workers))
	arrived := func() int { return int(g.arrivals.Load() - before) }
	g.waiter.Wait(gather.Callers{
		Expected: workers, Arrived: arrived, SyncTime: syncTime,
		Pending:     func() bool { return arrived() < workers },
		MayStayAway: true, // a job can take any time
	})
}
