package queue

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/wheel"
)

// MemberOptions are the settings that belong to one member.
type MemberOptions struct {
	Rate       float64 // starts a second; 0: no limit
	Prioritize bool    // its topics are served in their order, not in turn
	FromGroup  string  // see Host.Claim
	// Backoff becomes that of the queue's remote members, also after the member has left.
	Backoff *client.JobBackoff
	// Drops, unless nil, becomes the logger that is told what the queue drops; see drops.go.
	Drops *slog.Logger

	// Remote, unless nil, describes a member in another process, which takes numbered leases.
	Remote *Remote
	// Rejoins says that the member has joined before, so it neither creates the queue nor changes its settings.
	Rejoins bool
	// DefersSettings says that its settings replace those of an existing queue only when it first asks for a job.
	DefersSettings bool
}

// Member takes jobs of some of a queue's topics. Its methods are safe for concurrent use.
type Member struct {
	queue      *Queue
	topicNames []string // distinct
	topics     []*topic // in the same order
	turn       int      // index of the topic that is asked next
	prioritize bool
	pacer      client.Pacer
	paceTimer  wheel.Timer
	paceAt     time.Time // when that fires
	left       bool      // Leave has been called
	draining   bool      // it acquires no more
	inWork     int       // its leases
	silences   uint32    // its leases that have ended without an acknowledgement

	takesNumbered bool              // see numbered.go
	deferred      *deferredSettings // nil once they are applied

	remote    *Remote // nil for a session, and for a member in this process
	sessionOf string  // the remote member's id, if it is a Session's
	trial     *Lease  // a session's last job that it had to hold alone
	renewal   renewal
}

func newMember(q *Queue, topics []string, options MemberOptions) *Member {
	m := &Member{queue: q, prioritize: options.Prioritize, pacer: client.NewPacer(options.Rate)}
	m.remote = options.Remote
	m.takesNumbered = options.Remote != nil
	m.paceTimer.Init(q.wake)
	m.topicNames = sortedSet(topics)
	if m.prioritize {
		slices.SortFunc(m.topicNames, func(a, b string) int { return slices.Index(topics, a) - slices.Index(topics, b) })
	}
	return m
}

// request is a wait for jobs.
type request struct {
	member *Member
	max    int             // jobs, at least 1
	pool   *Pool           // nil: it is a call of Acquire
	ctx    context.Context // of that call
	leases []*Lease
	ended  bool          // its leases have been handed out, or it was cancelled
	done   chan struct{} // capacity 1; gets a value after it has ended

	unlisted bool // see unlist

	// For a call of Take.
	number     int64 // of its leases, or 0
	order      *Order
	bytes      int  // of the records
	isLastLook bool // see askForLastLook
	timedOut   bool
}

// Queue returns the member's queue.
func (m *Member) Queue() *Queue { return m.queue }

// Acquire waits for up to max jobs and returns their leases, once their attempts are durable. It waits through storage
// errors. Errors: kafka.ErrClosed; ctx's, together with any error that holds jobs back.
func (m *Member) Acquire(ctx context.Context, max int) ([]*Lease, error) {
	return m.await(&request{member: m, max: max, ctx: ctx, done: make(chan struct{}, 1)})
}

func (m *Member) await(r *request) ([]*Lease, error) {
	m.queue.mu.Lock()
	if !r.submit() {
		return nil, kafka.ErrClosed
	}

	select {
	case <-r.done:
	case <-r.ctx.Done():
		if err := r.giveUp(); err != nil {
			return nil, err
		}
	}
	if len(r.leases) == 0 {
		return nil, kafka.ErrClosed
	}
	return r.leases, nil
}

// submit adds the request to the waiting ones, and reports whether it may. It releases mu.
func (r *request) submit() bool {
	q := r.member.queue
	if r.member.draining || r.pool != nil && r.pool.draining {
		q.unlock()
		return false
	}
	r.member.applyDeferred()
	q.requests = append(q.requests, r)
	q.gatherer.arrive()
	mustWake := !q.wakeAsked
	q.wakeAsked = true
	q.unlock()

	if mustWake {
		q.wake()
	}
	return true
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

	q.begin()
	q.stalls.NoteFreeWorker(q.now.Time)
	r.unlist()
	r.cancel()
	if err := r.member.obstacle(); err != nil {
		return fmt.Errorf("%w; records are held back: %w", kafka.ContextError(r.ctx), err)
	}
	return kafka.ContextError(r.ctx)
}

// worksOn reports whether the member takes jobs of the topic.
func (m *Member) worksOn(t *topic) bool { return slices.Contains(m.topics, t) }

// obstacle returns an error that keeps jobs from the member, or nil.
func (m *Member) obstacle() error {
	err := cmp.Or(m.queue.storeFailure.err, m.queue.checkFence())
	for _, t := range m.topics {
		for _, p := range t.partitions {
			if err == nil {
				err = p.obstacle()
			}
		}
	}
	return err
}

// wantsMore reports whether the request can take another job now. If only the rate forbids that, a round follows when
// it no longer does.
func (r *request) wantsMore() bool {
	if len(r.leases) >= r.max || r.member.isFull() || r.ctx != nil && r.ctx.Err() != nil {
		return false
	}
	m := r.member
	q := m.queue
	next := m.pacer.Next()
	if !next.After(q.now.Time) {
		return true
	}
	if !next.Equal(m.paceAt) {
		m.paceAt = next
		q.clock.schedule(&m.paceTimer, time.Until(next))
	}
	return false
}

// handOut starts the leases and ends the request. The caller signals done.
func (r *request) handOut(now time.Time) {
	q := r.member.queue
	for _, l := range r.leases {
		l.handedOut = true
		l.hasCompany = len(r.leases) > 1
		l.silences = r.member.silences
		l.noteStart(now)
		if r.pool != nil {
			r.pool.start(l, now)
		} else {
			l.timer = wheel.NewTimer(l.expire)
			l.extend(now)
		}
		l.FirstDeadline = l.deadline
	}
	q.counts.Delivered += int64(len(r.leases))
	r.ended = true
}

// unlist takes a request whose context has ended out of the waiting ones. Those that share the context go with it, so
// that stopping n callers does not take n passes.
func (r *request) unlist() {
	q := r.member.queue
	if !r.unlisted {
		q.requests = slices.DeleteFunc(q.requests, func(other *request) bool {
			other.unlisted = other.ctx != nil && other.ctx.Done() == r.ctx.Done()
			return other.unlisted
		})
	}
}

// cancel ends the request without jobs. The caller takes it out of Queue.requests.
func (r *request) cancel() {
	q := r.member.queue
	if q.poison.blocked {
		q.wake() // other members may have waited for this request to run a job alone
	}
	for _, l := range r.leases {
		l.end(Ack{Type: Return})
	}
	r.leases = nil
	r.ended = true
	r.done <- struct{}{}
}

// cancelRequests ends the chosen requests, also those whose attempts are being committed.
func (q *Queue) cancelRequests(chosen func(*request) bool) {
	var others []*request
	for _, r := range q.requests {
		if chosen(r) {
			r.cancel()
		} else {
			others = append(others, r)
		}
	}
	q.requests = others

	for _, r := range q.serving {
		if !r.ended && chosen(r) {
			r.cancel()
		}
	}
}

// StopAcquiring makes waiting and later calls of Acquire return kafka.ErrClosed. Leases stay.
func (m *Member) StopAcquiring() {
	m.queue.mu.Lock()
	defer m.queue.mu.Unlock()
	m.queue.begin()
	m.stopAcquiring()
}

func (m *Member) stopAcquiring() {
	m.draining = true
	m.queue.cancelRequests(func(r *request) bool { return r.member == m })
	m.queue.clock.cancel(&m.paceTimer)
}

// Leave ends the member's requests and returns its leases, unless they are numbered. Queue.Flush makes that durable. It is
// idempotent.
func (m *Member) Leave() {
	m.queue.mu.Lock()
	defer m.queue.mu.Unlock()
	if !m.left {
		m.queue.begin()
		m.leave()
	}
}

func (m *Member) leave() {
	q := m.queue
	m.stopAcquiring()
	m.left = true
	q.giveBack(func(l *Lease) bool { return l.member == m && l.number == 0 })
	delete(q.members, m)
	if m.isSession() {
		q.sessions--
	}

	q.updateWatch()
	if len(q.members) == 0 {
		q.wallWatch.stop()
		for _, p := range q.partitions() {
			p.dropBatches()
		}
	}
	q.wake()
}
