package member

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
)

// Pool is workers that run a handler for one job after the other. Their leases do not run out; see lease.RunLimit. Its methods
// are safe for concurrent use.
type Pool struct {
	member   *Member
	limit    *lease.RunLimit
	draining bool
}

// NewPool returns a pool whose handlers may run for runTime. The caller must Close it.
func (m *Member) NewPool(runTime time.Duration) *Pool {
	return &Pool{member: m, limit: m.set.leases.NewRunLimit(runTime)}
}

// Drain ends the waits of all workers, for good. From now on a crash counts against none of the jobs in work.
func (pool *Pool) Drain() {
	s := pool.member.set
	s.queue.Mu.Lock()
	defer s.queue.Mu.Unlock()
	s.queue.Begin()
	pool.draining = true
	pool.member.hasAsked = false
	s.cancelRequests(func(r *Request) bool { return r.pool == pool })
	pool.limit.Drain()
}

// Close gives back the jobs that have no acknowledgement. Call Drain first.
func (pool *Pool) Close() {
	q := pool.member.set.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	q.Begin()
	pool.limit.Close()
}

// Worker is one goroutine of a pool.
type Worker struct {
	request  Request
	room     [1]*lease.Lease // for the request's lease
	accepted lease.Ack       // see AcceptWithNext
}

// NewWorker returns a new worker of the pool. The caller must Close it.
func (pool *Pool) NewWorker() *Worker {
	m := pool.member
	terms := lease.Terms{Holder: &m.holder, Limit: pool.limit}
	return &Worker{request: Request{member: m, terms: terms, max: 1, pool: pool, done: make(chan struct{}, 1)}}
}

// Acquire waits for one job, as Member.Acquire does. It returns kafka.ErrClosed after Pool.Drain or Member.StopAcquiring.
func (w *Worker) Acquire() (*lease.Lease, error) {
	r := &w.request
	r.member.set.queue.Mu.Lock()
	w.passOnAccept()
	r.leases = w.room[:0]
	r.ended = false
	if !r.submit() {
		return nil, kafka.ErrClosed
	}

	<-r.done
	if len(r.leases) == 0 {
		return nil, kafka.ErrClosed
	}
	return r.leases[0], nil
}

// AcceptWithNext accepts the lease as part of the worker's next call of Acquire or Close, which the caller must make at once. It has no
// effect if the lease has ended by then.
//
// Workers compete for the queue's lock. This way a worker takes the lock once per job, and only to append to two lists. The next round
// applies all accepts together, unless another caller of Lock does so first.
func (w *Worker) AcceptWithNext(l *lease.Lease) {
	w.accepted = l.LateAccept()
}

func (w *Worker) passOnAccept() {
	if w.accepted.Lease != nil {
		w.request.member.set.leases.AddAccept(w.accepted)
		w.accepted = lease.Ack{}
	}
}

// Close ends the worker.
func (w *Worker) Close() {
	s := w.request.member.set
	s.queue.Mu.Lock()
	defer s.queue.Unlock()
	w.passOnAccept()
	if s.leases.HasAccepts() {
		s.queue.Begin()
		s.leases.ApplyAccepts()
	}
}
