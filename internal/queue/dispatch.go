package queue

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// dispatch runs rounds until the queue has neither members nor notifications.
func (q *Queue) dispatch() {
	for {
		<-q.inbox.signal
		var hasMembers bool
		q.store.WhilePreparing(func() { hasMembers = q.round() })
		if !hasMembers && q.inbox.retireDispatcher() {
			return
		}
	}
}

// retireDispatcher reports whether the dispatcher may end. It decides under the lock of post, so a notification either
// is seen here or starts a new dispatcher.
func (in *inbox) retireDispatcher() bool {
	in.Lock()
	defer in.Unlock()
	in.running = len(in.signal) > 0 && !in.stopped
	return !in.running
}

// round classifies new records, does the maintenance, and gives jobs to the waiting requests. It stores their attempts and
// all other changes with one sync, and then hands them out. It reports whether the queue has members.
func (q *Queue) round() (hasMembers bool) {
	if err := q.lockBeforeAccepts(); err != nil {
		return false
	}
	q.wakeAsked = false
	hasMore := q.classifyAndAccept()
	if len(q.requests) > 0 && !q.settings.Paused {
		q.releasesLeft = fewReleases
	}
	q.renewBudget()
	q.maintainAll()
	q.renewBudget()
	q.isUndecided = false
	if mayRun := q.enforceFence(); mayRun {
		q.serving = q.assign()
	}
	q.endLastLooks()
	q.throttle.grant(q.limits.Credit, len(q.classifying) == 0 || len(q.members) == 0)
	if hasMore || len(q.maintaining) > 0 {
		q.wake()
	}
	q.assertInvariants()

	began := time.Now()
	hasAttempts := len(q.serving) > 0
	if sabotage.On(sabotage.AttemptLate) {
		hasAttempts = false
	}
	commitIsDue := !q.commitAt.IsZero() && !began.Before(q.commitAt) || q.storeFailure.err == nil && q.hasFullTopic()
	var err error
	if hasAttempts || commitIsDue {
		err = q.commit()
	}
	if hasAttempts && err == nil {
		err = q.confirmAttempts()
	}
	served := q.settle(err)
	if q.hasUnsaved() {
		q.commitWithin(lazyCommitDelay)
	}

	now := time.Now()
	arrivals := q.gatherer.arrivals.Load()
	for _, r := range served {
		r.handOut(now)
	}
	hasMembers = len(q.members) > 0
	severalWorkers := len(served)+len(q.requests) > 1
	q.unlock()

	// Only now, because a worker's first step is to take mu again.
	for _, r := range served {
		r.done <- struct{}{}
	}
	if severalWorkers {
		q.gatherer.await(arrivals, len(served), now.Sub(began))
	}
	return hasMembers
}

// classifyAndAccept is the first step of a round. It reports whether records are left for the next one.
func (q *Queue) classifyAndAccept() (hasMore bool) {
	// Classifying comes first. An id that is freed while records are unread has to be kept for them.
	if len(q.members) > 0 {
		freesIDs := slices.ContainsFunc(q.accepts, func(a Ack) bool { return a.Lease.JobID() != "" })
		hasMore = q.classifyAll(freesIDs)
	}
	q.applyAccepts()
	if q.isWatching && q.remembersIDs() {
		q.noteArrivals()
	}
	q.updateWatch()
	return hasMore
}

// settle returns the requests that get their leases after a commit. That has released mu, so requests may have ended
// and jobs may have been cancelled. No job is delivered without a durable attempt. Requests that are left without a
// lease wait on, at the front.
func (q *Queue) settle(commitErr error) (served []*request) {
	var empty []*request
	served = slices.DeleteFunc(q.serving, func(r *request) bool {
		if r.ended {
			return true
		}
		r.leases = slices.DeleteFunc(r.leases, func(l *Lease) bool {
			// An overdue job keeps its attempt, since its successor has begun a new burst.
			if commitErr != nil || l.job.Is(jobtable.Cancelled) && !l.job.MayStillSucceed() {
				l.end(Ack{Type: Return})
			}
			return l.ended
		})
		if len(r.leases) == 0 {
			empty = append(empty, r)
		}
		return len(r.leases) == 0
	})
	q.serving = nil

	if len(empty) > 0 {
		q.requests = append(empty, q.requests...)
		if commitErr == nil {
			q.wake()
		}
	}
	return served
}

// assign creates leases for the waiting requests, and returns the requests that have got some.
func (q *Queue) assign() (served []*request) {
	if len(q.requests) == 0 || q.poison.alone || q.settings.Paused {
		return nil
	}
	if q.awaitsCommit || q.storeFailure.err != nil && q.store.Err() != nil {
		return nil // their attempts could not be stored
	}

	q.resetReadBytes()
	q.assignCandidates()
	exclusive := q.poison.alone || q.poison.blocked
	roundIsFull := func() bool { return len(served) > 0 && q.readBytes >= maxReadBytes }
	var drained *Member // it has just found nothing, so its next requests need not look
	served = make([]*request, 0, min(len(q.requests), usualRequests))
	q.requests = slices.DeleteFunc(q.requests, func(r *request) bool {
		if !exclusive && r.member != drained && !roundIsFull() {
			isDrained := r.fill()
			if isDrained {
				drained = r.member
			}
		}
		if len(r.leases) == 0 {
			return false
		}
		served = append(served, r)
		return true
	})

	if roundIsFull() {
		q.wake() // for the other requests
	}
	return served
}

const (
	// usualRequests is the room that a round makes for the requests that it serves.
	usualRequests = 64
	// maxReadBytes ends a round or a copy step. It counts whole batches, since a small record keeps its batch in memory.
	maxReadBytes = 32 << 20
)

// fill leases jobs to the request, and reports whether the member has no more in this round. The partitions of a topic
// take turns. So do the topics, unless they have priorities.
func (r *request) fill() (isDrained bool) {
	m := r.member
	if m.prioritize {
		m.turn = 0
	}
	emptyTopics := 0 // in a row
	for emptyTopics < len(m.topics) {
		if !r.wantsMore() || len(r.leases) > 0 && m.queue.readBytes >= maxReadBytes {
			return false
		}
		before := len(r.leases)
		result := r.leaseFrom(m.topics[m.turn])
		if result == undecided && m.prioritize {
			return true // no later topic may go first
		}
		found := result == foundJob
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

// leaseFrom leases one job of the topic. It parks the partitions that have none. A job that does not fit into a session's
// set is found, but not leased.
func (r *request) leaseFrom(t *topic) finding {
	q := r.member.queue
	for {
		i := slices.IndexFunc(t.active, r.wants)
		if i < 0 && t.undecidedIn == q.turns {
			return undecided
		}
		if i < 0 {
			return foundNone
		}
		t.active[0], t.active[i] = t.active[i], t.active[0]
		p := t.active[0]
		c, result := p.nextJob()
		if result == undecided {
			t.undecidedIn = q.turns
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

		if !r.makeRoomFor(p, &c.span) {
			return foundJob
		}
		r.lease(p, &c, false)
		// With many large batches, each would be read again for its next job.
		keepsTurn := c.record.Offset < c.record.Batch.LastOffset() && c.span.State == jobtable.Fresh && q.cache.isCrowded()
		if len(t.active) > 1 && !keepsTurn {
			t.active = append(t.active[1:], p)
		}
		return foundJob
	}
}
