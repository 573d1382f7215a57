package queue

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Member takes records of some of a queue's topics. Its methods are safe for concurrent use.
type Member struct {
	q        *Queue
	names    []string
	topics   []*topic
	turn     int // index of the topic that is asked next
	leases   map[*Lease]struct{}
	left     bool
	draining bool // it acquires no more
}

// Request says what Acquire is to lease.
type Request struct {
	Max int // records, at least 1
	// RunTime, if not 0, replaces the queue's lease time. Renew does not extend it.
	RunTime time.Duration
	// Backoff, if set, gives the delay of a record whose lease runs out. It is called without locks.
	Backoff func(attempt int) time.Duration
	// Owner marks the leases for ReturnAll.
	Owner any
}

// request is a call of Acquire.
type request struct {
	Request
	ctx    context.Context
	m      *Member
	leases []*Lease
	ended  bool
	done   chan struct{} // closed when it ends

	unlisted bool // see unlist
}

// Queue returns the member's queue.
func (m *Member) Queue() *Queue { return m.q }

// Acquire waits for records and returns their leases, once their attempts are durable. It waits through storage
// errors. Errors: kafka.ErrClosed; ctx's, together with any error that holds records back.
func (m *Member) Acquire(ctx context.Context, want Request) ([]*Lease, error) {
	q, r := m.q, &request{Request: want, ctx: ctx, m: m, done: make(chan struct{})}
	q.mu.Lock()
	if m.draining {
		q.mu.Unlock()
		return nil, kafka.ErrClosed
	}
	q.requests = append(q.requests, r)
	q.arrivals.Add(1)
	q.mu.Unlock()
	q.wake()
	select {
	case <-r.done:
	case <-ctx.Done():
		q.mu.Lock()
		defer q.mu.Unlock()
		if !r.ended {
			r.unlist()
			r.cancel()
			if err := m.obstacle(); err != nil {
				return nil, fmt.Errorf("%w; records are held back: %w", kafka.ContextError(ctx), err)
			}
			return nil, kafka.ContextError(ctx)
		}
	}
	if len(r.leases) == 0 {
		return nil, kafka.ErrClosed
	}
	return r.leases, nil
}

// obstacle returns an error that keeps records from the member, or nil.
func (m *Member) obstacle() error {
	err := m.q.store.err
	for _, t := range m.topics {
		for _, p := range t.partitions {
			if err == nil {
				err = p.obstacle()
			}
		}
	}
	return err
}

// lease puts a record into work for the request. was is its status so far.
func (r *request) lease(p *partition, rec Record, was status) {
	attempt := min(was.Attempts, math.MaxInt32-1) + 1
	l := &Lease{
		TopicPartition: p.tp, Offset: rec.Offset, LeaderEpoch: rec.Batch.LeaderEpoch(), Attempt: attempt,
		record: rec, r: r, p: p, was: was,
	}
	p.set(rec.Offset, rec.Offset+1, status{RecordStatus: meta.RecordStatus{
		State: meta.InWork, Attempts: attempt, Crashes: was.Crashes,
	}})
	r.leases = append(r.leases, l)
	r.m.leases[l] = struct{}{}
	p.q.leases++
}

// handOut starts the leases and ends the request.
func (r *request) handOut(now time.Time) {
	q := r.m.q
	for _, l := range r.leases {
		l.timer.Init(l.expire)
		l.extend(now, cmp.Or(r.RunTime, q.settings.Lease))
		l.FirstDeadline = l.deadline
	}
	q.counts.Delivered += int64(len(r.leases))
	r.ended = true
	close(r.done)
}

// returnLeases undoes the leases of a request that has not ended.
func (r *request) returnLeases() {
	for _, l := range r.leases {
		l.end(Answer{Verdict: Return}, instant{})
	}
	r.leases = nil
}

// unlist takes a request whose context has ended out of the waiting ones. Those that share the context go with it, so
// that stopping n workers does not take n passes.
func (r *request) unlist() {
	if q := r.m.q; !r.unlisted {
		q.requests = slices.DeleteFunc(q.requests, func(o *request) bool {
			o.unlisted = o.ctx.Done() == r.ctx.Done()
			return o.unlisted
		})
	}
}

// cancel ends the request without records. The caller takes it out of Queue.requests.
func (r *request) cancel() {
	q := r.m.q
	if len(q.suspects) > 0 {
		q.wake() // other members may have waited for this request to run alone
	}
	r.returnLeases()
	r.ended = true
	close(r.done)
}

// StopAcquiring makes waiting and later calls of Acquire return kafka.ErrClosed. Leases stay.
func (m *Member) StopAcquiring() {
	m.q.mu.Lock()
	defer m.q.mu.Unlock()
	m.stopAcquiring()
}

func (m *Member) stopAcquiring() {
	m.draining = true
	var others []*request
	for _, r := range m.q.requests {
		if r.m == m {
			r.cancel()
		} else {
			others = append(others, r)
		}
	}
	m.q.requests = others
	for l := range m.leases {
		if !l.r.ended {
			l.r.cancel()
		}
	}
}

// ReturnAll returns the leases that requests with this Owner have got.
func (m *Member) ReturnAll(owner any) {
	m.q.mu.Lock()
	defer m.q.mu.Unlock()
	for l := range m.leases {
		if l.r.Owner == owner && l.r.ended {
			l.giveBack()
		}
	}
}

// Leave ends the member's requests and returns its leases. Queue.Flush makes that durable. It is idempotent.
func (m *Member) Leave() {
	m.q.mu.Lock()
	defer m.q.mu.Unlock()
	if !m.left {
		m.leave()
	}
}

func (m *Member) leave() {
	q := m.q
	m.stopAcquiring()
	m.left = true
	for l := range m.leases {
		l.giveBack()
	}
	if delete(q.members, m); len(q.members) == 0 {
		for _, p := range q.partitions() {
			p.watch(false)
			p.dropBatches()
		}
	}
	q.wake()
}
