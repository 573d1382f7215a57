package queue

import (
	"runtime"
	"slices"
	"time"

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

// round gives records to the waiting requests, stores their attempts and all other changes with one sync, and then
// hands them out. It reports whether the queue has members.
func (q *Queue) round() (hasMembers bool) {
	if err := q.lock(); err != nil {
		return false
	}
	served := q.assign()

	began := time.Now()
	hasAttempts := len(served) > 0 && !sabotage.On(sabotage.AttemptLate)
	commitIsDue := !q.commitAt.IsZero() && !began.Before(q.commitAt)
	var err error
	if hasAttempts || commitIsDue {
		err = q.commit()
	}

	// The commit has released mu, so requests may have been cancelled and answers may have come.
	served = slices.DeleteFunc(served, func(r *request) bool { return r.ended })
	if err != nil {
		// No record is delivered without a durable attempt. The requests wait on, at the front.
		for _, r := range served {
			r.returnLeases()
		}
		q.requests = append(served, q.requests...)
		served = nil
	}
	if q.hasUnsaved() {
		q.commitWithin(commitDelay)
	}

	now := time.Now()
	expectedArrivals := q.arrivals.Load() + int64(len(served))
	for _, r := range served {
		r.handOut(now)
	}
	q.trimCache()
	hasMembers = len(q.members) > 0
	severalWorkers := len(served)+len(q.requests) > 1
	q.unlock()

	if severalWorkers {
		q.gather(expectedArrivals, now.Sub(began))
	}
	return hasMembers
}

// gather lets the workers of the last round run, so that those with quick jobs are all in the next one. Otherwise the
// first to finish would start a sync for itself. It ends when no more arrive, and takes no longer than a sync.
func (q *Queue) gather(expected int64, limit time.Duration) {
	const patience = 100 // yields without an arrival
	began := time.Now()
	last := q.arrivals.Load()
	for idle := 0; last < expected && idle < patience && time.Since(began) <= limit; idle++ {
		runtime.Gosched()
		if n := q.arrivals.Load(); n != last {
			last = n
			idle = 0
		}
	}
}

// assign creates leases for the waiting requests, and returns the requests that have got some.
func (q *Queue) assign() (served []*request) {
	if len(q.requests) == 0 || q.alone {
		return nil
	}
	if q.storeFailure.err != nil && q.store.Err() != nil {
		return nil // their attempts could not be stored
	}

	now := q.clock.elapsed()
	exclusive := q.assignAlone(now)
	q.readBytes = 0
	roundIsFull := func() bool { return len(served) > 0 && q.readBytes >= maxReadBytes }
	var drained *Member // it has just found nothing, so its next requests need not look
	q.requests = slices.DeleteFunc(q.requests, func(r *request) bool {
		if !exclusive && r.member != drained && r.ctx.Err() == nil && !roundIsFull() {
			r.fill(now)
			if len(r.leases) == 0 {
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

// assignAlone reports whether a record must run alone now. It leases that record once all other leases have ended.
func (q *Queue) assignAlone(now int64) bool {
	q.suspects = slices.DeleteFunc(q.suspects, func(p *partition) bool {
		p.suspect = !p.deleted && p.runs.first(deliverAlone) != nil
		return !p.suspect
	})

	for _, p := range q.suspects {
		i := slices.IndexFunc(q.requests, func(r *request) bool { return r.member.worksOn(p.topic) })
		if i < 0 || !p.refresh() {
			continue
		}
		if rec, st, ok := p.nextDue(deliverAlone, now); ok {
			if q.leases == 0 {
				q.requests[i].lease(p, rec, st)
				q.alone = true
			}
			return true
		}
	}
	return false
}

const (
	// maxReadBytes ends a round or a copy step. It counts whole batches, since a small record keeps its batch in memory.
	maxReadBytes = 32 << 20
	// maxHeldBytes bounds the half-read batches of a queue. Above it, a partition keeps its turn to its batch's end.
	maxHeldBytes = 32 << 20
)

// fill leases records to the request. Topics take turns, and so do the partitions of each.
func (r *request) fill(now int64) {
	m := r.member
	emptyTopics := 0 // in a row
	for emptyTopics < len(m.topics) && len(r.leases) < r.Max {
		if len(r.leases) > 0 && m.queue.readBytes >= maxReadBytes {
			return
		}
		t := m.topics[m.turn]
		m.turn = (m.turn + 1) % len(m.topics)
		if r.leaseFrom(t, now) {
			emptyTopics = 0
		} else {
			emptyTopics++
		}
	}
}

// leaseFrom leases one record of the topic, and reports whether there was one. It parks the partitions that have none.
func (r *request) leaseFrom(t *topic, now int64) bool {
	for len(t.active) > 0 {
		p := t.active[0]
		rec, st, ok := p.nextRecord(now)
		if !ok {
			t.active = t.active[1:]
			p.park(now)
			continue
		}

		r.lease(p, rec, st)
		keepsTurn := p.current != nil && p.queue.heldBytes > maxHeldBytes
		if len(t.active) > 1 && !keepsTurn {
			t.active = append(t.active[1:], p)
		}
		return true
	}
	return false
}
