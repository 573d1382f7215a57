package queue

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/wheel"
)

// Pool is workers that run a handler for one job after the other. Their leases do not run out: a job whose handler
// overruns is reported, and stays with its worker. Its methods are safe for concurrent use.
type Pool struct {
	member  *Member
	runTime time.Duration

	// Queue.mu guards these.
	draining bool
	timer    wheel.Timer // for the first deadline
	timerSet bool
}

// NewPool returns a pool whose handlers may take that long. Close must follow.
func (m *Member) NewPool(runTime time.Duration) *Pool {
	pool := &Pool{member: m, runTime: min(runTime, maxDelay)}
	pool.timer.Init(pool.reportOverruns)
	return pool
}

// start gives a lease its deadline. That comes after all earlier ones, so one timer serves them all.
func (pool *Pool) start(l *Lease, now time.Time) {
	l.runTime = pool.runTime
	l.deadline = now.Add(pool.runTime)
	if !pool.timerSet {
		pool.timerSet = true
		pool.member.queue.clock.schedule(&pool.timer, pool.runTime)
	}
}

// reportOverruns runs on the pool's timer.
func (pool *Pool) reportOverruns() {
	q := pool.member.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	q.begin()
	now := q.now.Time
	var next time.Time
	for _, l := range q.leases {
		if l.pool != pool || !l.handedOut || l.overrun {
			continue
		}
		if !now.Before(l.deadline) {
			l.noteOverrun()
		} else if next.IsZero() || l.deadline.Before(next) {
			next = l.deadline
		}
	}

	pool.timerSet = !next.IsZero()
	if pool.timerSet {
		q.clock.schedule(&pool.timer, next.Sub(now))
	}
}

func (l *Lease) noteOverrun() {
	l.markOverrun()
	l.timer = wheel.NewTimer(l.logOverrun)
	l.Queue().clock.schedule(l.timer, client.OverrunGrace)
}

func (l *Lease) markOverrun() {
	q := l.Queue()
	l.overrun = true
	q.counts.Overruns++

	// It may never return, so no job waits for it to end: neither to run alone, nor because this one does.
	if l.job.Is(jobtable.Alone) {
		l.apply(event{kind: overran})
		q.commitWithin(0)
		q.poison.alone = false
	}
	q.wake()
}

// logOverrun runs on the timer of a lease whose handler has had time to notice the end of its context.
func (l *Lease) logOverrun() {
	q := l.Queue()
	q.mu.Lock()
	defer q.mu.Unlock()
	if !l.ended {
		q.logger.Warn(client.WarnOverrun, "queue", q.name, "partition", l.TopicPartition, "offset", l.Offset,
			"attempt", l.Attempt, "limit", l.pool.runTime)
	}
}

// Drain ends the waits of all workers, for good. It stores at once that a crash from now on counts against none of the
// running jobs: supervisors kill a process that takes too long to stop.
func (pool *Pool) Drain() {
	q := pool.member.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	q.begin()
	pool.draining = true
	q.cancelRequests(func(r *request) bool { return r.pool == pool })

	for _, l := range q.leases {
		if l.pool == pool && !l.overrun {
			l.apply(event{kind: drainBegan})
			q.commitWithin(0)
		}
	}
}

// Close returns the jobs that have no acknowledgement. It follows Drain.
func (pool *Pool) Close() {
	q := pool.member.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	q.begin()
	q.giveBack(func(l *Lease) bool { return l.pool == pool })
	q.clock.cancel(&pool.timer)
}

// Worker is one goroutine of a pool.
type Worker struct {
	request  request
	room     [1]*Lease // for the request's lease
	accepted Ack       // see AcceptWithNext
}

// NewWorker returns a worker. Its Close must follow.
func (pool *Pool) NewWorker() *Worker {
	return &Worker{request: request{member: pool.member, max: 1, pool: pool, done: make(chan struct{}, 1)}}
}

// Acquire is Member.Acquire for one job. It ends with kafka.ErrClosed after Pool.Drain or Member.StopAcquiring.
func (w *Worker) Acquire() (*Lease, error) {
	r := &w.request
	r.member.queue.mu.Lock()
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

// AcceptWithNext accepts the lease after the worker's next call, which must follow at once. It does nothing if the lease
// has ended by then.
//
// Workers compete for the queue's lock. This way each takes it once for a job, and only to join two lists. The round that
// follows applies all accepts together, unless another caller of lock comes first.
func (w *Worker) AcceptWithNext(l *Lease) {
	w.accepted = Ack{Lease: l, Type: Accept, given: time.Since(l.Queue().clock.began)}
}

func (w *Worker) passOnAccept() {
	if l := w.accepted.Lease; l != nil {
		q := l.Queue()
		q.accepts = append(q.accepts, w.accepted)
		w.accepted = Ack{}
	}
}

func (q *Queue) applyAccepts() {
	for _, a := range q.accepts {
		a.Lease.end(a)
	}
	q.accepts = slices.Delete(q.accepts, 0, len(q.accepts))
}

// Close ends the worker.
func (w *Worker) Close() {
	q := w.request.member.queue
	q.mu.Lock()
	defer q.unlock()
	w.passOnAccept()
	if len(q.accepts) > 0 {
		q.begin()
		q.applyAccepts()
	}
}
