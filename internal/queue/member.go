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
	queue      *Queue
	topicNames []string // sorted
	topics     []*topic // in the same order
	turn       int      // index of the topic that is asked next
	leases     map[*Lease]struct{}
	left       bool // Leave has been called
	draining   bool // it acquires no more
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
	member *Member
	leases []*Lease
	ended  bool          // its leases have been handed out, or it was cancelled
	done   chan struct{} // closed when it ends

	unlisted bool // see unlist
}

// Queue returns the member's queue.
func (m *Member) Queue() *Queue { return m.queue }

// Acquire waits for records and returns their leases, once their attempts are durable. It waits through storage
// errors. Errors: kafka.ErrClosed; ctx's, together with any error that holds records back.
func (m *Member) Acquire(ctx context.Context, want Request) ([]*Lease, error) {
	q := m.queue
	r := &request{Request: want, ctx: ctx, member: m, done: make(chan struct{})}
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
		if err := r.giveUp(); err != nil {
			return nil, err
		}
	}
	if len(r.leases) == 0 {
		return nil, kafka.ErrClosed
	}
	return r.leases, nil
}

// giveUp ends a request whose context has ended, and returns the error for its caller. It returns nil if the request
// has ended first: leases that were handed out must reach the caller.
func (r *request) giveUp() error {
	q := r.member.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if r.ended {
		return nil
	}

	r.unlist()
	r.cancel()
	if err := r.member.obstacle(); err != nil {
		return fmt.Errorf("%w; records are held back: %w", kafka.ContextError(r.ctx), err)
	}
	return kafka.ContextError(r.ctx)
}

// worksOn reports whether the member takes records of the topic.
func (m *Member) worksOn(t *topic) bool { return slices.Contains(m.topics, t) }

// obstacle returns an error that keeps records from the member, or nil.
func (m *Member) obstacle() error {
	err := m.queue.storeFailure.err
	for _, t := range m.topics {
		for _, p := range t.partitions {
			if err == nil {
				err = p.obstacle()
			}
		}
	}
	return err
}

// lease puts a record into work for the request. before is its status so far.
func (r *request) lease(p *partition, rec Record, before status) {
	attempt := min(before.Attempts, math.MaxInt32-1) + 1
	l := &Lease{
		TopicPartition: p.tp, Offset: rec.Offset, LeaderEpoch: rec.Batch.LeaderEpoch(), Attempt: attempt,
		record: rec, request: r, partition: p, before: before,
	}
	inWork := meta.RecordStatus{State: meta.InWork, Attempts: attempt, Crashes: before.Crashes}
	p.set(rec.Offset, rec.Offset+1, status{RecordStatus: inWork})

	r.leases = append(r.leases, l)
	r.member.leases[l] = struct{}{}
	p.queue.leases++
}

// handOut starts the leases and ends the request.
func (r *request) handOut(now time.Time) {
	q := r.member.queue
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
	q := r.member.queue
	if !r.unlisted {
		q.requests = slices.DeleteFunc(q.requests, func(other *request) bool {
			other.unlisted = other.ctx.Done() == r.ctx.Done()
			return other.unlisted
		})
	}
}

// cancel ends the request without records. The caller takes it out of Queue.requests.
func (r *request) cancel() {
	q := r.member.queue
	if len(q.suspects) > 0 {
		q.wake() // other members may have waited for this request to run alone
	}
	r.returnLeases()
	r.ended = true
	close(r.done)
}

// StopAcquiring makes waiting and later calls of Acquire return kafka.ErrClosed. Leases stay.
func (m *Member) StopAcquiring() {
	m.queue.mu.Lock()
	defer m.queue.mu.Unlock()
	m.stopAcquiring()
}

func (m *Member) stopAcquiring() {
	m.draining = true
	var others []*request
	for _, r := range m.queue.requests {
		if r.member == m {
			r.cancel()
		} else {
			others = append(others, r)
		}
	}
	m.queue.requests = others

	// Requests whose attempts are being committed are in no list. Their leases lead to them.
	for l := range m.leases {
		if !l.request.ended {
			l.request.cancel()
		}
	}
}

// ReturnAll returns the leases that requests with this Owner have got.
func (m *Member) ReturnAll(owner any) {
	m.queue.mu.Lock()
	defer m.queue.mu.Unlock()
	for l := range m.leases {
		if l.request.Owner == owner && l.request.ended {
			l.giveBack()
		}
	}
}

// Leave ends the member's requests and returns its leases. Queue.Flush makes that durable. It is idempotent.
func (m *Member) Leave() {
	m.queue.mu.Lock()
	defer m.queue.mu.Unlock()
	if !m.left {
		m.leave()
	}
}

func (m *Member) leave() {
	q := m.queue
	m.stopAcquiring()
	m.left = true
	for l := range m.leases {
		l.giveBack()
	}
	delete(q.members, m)

	if len(q.members) == 0 { // an idle queue watches no log and holds no batch
		for _, p := range q.partitions() {
			p.watch(false)
			p.dropBatches()
		}
	}
	q.wake()
}
