package queue

import (
	"runtime"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/sabotage"
)

// dispatch runs rounds until the queue has neither members nor notifications.
func (q *Queue) dispatch() {
	for running := true; running; {
		<-q.inbox.signal
		if !q.round() {
			q.post(func(in *inbox) bool {
				running = len(in.signal) > 0 && !in.stopped
				in.running = running
				return false
			})
		}
	}
}

// round gives records to the waiting requests, stores their attempts and all other changes with one sync, and then
// hands them out. It reports whether the queue has members.
func (q *Queue) round() (members bool) {
	if q.lock() != nil {
		return false
	}
	served := q.assign()
	began := time.Now()
	var err error
	if len(served) > 0 && !sabotage.On(sabotage.AttemptLate) || !q.commitAt.IsZero() && !began.Before(q.commitAt) {
		err = q.commit()
	}
	served = slices.DeleteFunc(served, func(r *request) bool { return r.ended })
	if err != nil {
		for _, r := range served {
			r.returnLeases()
		}
		q.requests, served = append(served, q.requests...), nil
	}
	if q.hasUnsaved() {
		q.commitWithin(commitDelay)
	}
	now, expected := time.Now(), q.arrivals.Load()+int64(len(served))
	for _, r := range served {
		r.handOut(now)
	}
	q.trimCache()
	members, crowded := len(q.members) > 0, len(served)+len(q.requests) > 1
	q.unlock()
	if crowded {
		q.gather(expected, now.Sub(began))
	}
	return members
}

// gather lets the workers of the last round run, so that those with quick jobs are all in the next one. Otherwise the
// first to finish would start a sync for itself. It ends when no more arrive, and takes no longer than a sync.
func (q *Queue) gather(expected int64, limit time.Duration) {
	const patience = 100 // yields without an arrival
	began, last := time.Now(), q.arrivals.Load()
	for idle := 0; last < expected && idle < patience && time.Since(began) <= limit; idle++ {
		runtime.Gosched()
		if n := q.arrivals.Load(); n != last {
			last, idle = n, 0
		}
	}
}

// assign creates leases for the waiting requests, and returns the requests that have got some.
func (q *Queue) assign() (served []*request) {
	if len(q.requests) == 0 || q.alone || q.store.err != nil && q.c.o.Store.Err() != nil {
		return nil
	}
	now := q.c.elapsed()
	exclusive := q.assignAlone(now)
	q.readBytes = 0
	var drained *Member
	q.requests = slices.DeleteFunc(q.requests, func(r *request) bool {
		if !exclusive && r.m != drained && r.ctx.Err() == nil && (len(served) == 0 || q.readBytes < maxReadBytes) {
			if r.fill(now); len(r.leases) == 0 {
				drained = r.m
			}
		}
		if len(r.leases) > 0 {
			served = append(served, r)
		}
		return len(r.leases) > 0
	})
	if q.readBytes >= maxReadBytes && len(served) > 0 {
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
		i := slices.IndexFunc(q.requests, func(r *request) bool { return slices.Contains(r.m.topics, p.topic) })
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
	m := r.m
	for empty := 0; empty < len(m.topics) && len(r.leases) < r.Max; {
		if len(r.leases) > 0 && m.q.readBytes >= maxReadBytes {
			return
		}
		t := m.topics[m.turn]
		m.turn = (m.turn + 1) % len(m.topics)
		empty++
		for len(t.active) > 0 && empty > 0 {
			p := t.active[0]
			rec, st, ok := p.nextRecord(now)
			if !ok {
				t.active = t.active[1:]
				p.park(now)
				continue
			}
			r.lease(p, rec, st)
			empty = 0
			if len(t.active) > 1 && (p.current == nil || m.q.heldBytes <= maxHeldBytes) {
				t.active = append(t.active[1:], p)
			}
		}
	}
}
