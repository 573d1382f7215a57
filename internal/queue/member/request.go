package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Request is a wait for jobs.
type Request struct {
	member *Member
	terms  lease.Terms
	max    int             // jobs, at least 1
	pool   *Pool           // nil: it is a call of Acquire or Take
	ctx    context.Context // of that call
	leases []*lease.Lease
	ended  bool          // its leases have been handed out, or it was cancelled
	done   chan struct{} // capacity 1; gets a value after it has ended

	unlisted bool // see unlist

	// For a call of Take.
	order      *Order
	bytes      int  // of the records
	isExpiring bool // see askForLastLook
	timedOut   bool
}

func (m *Member) newRequest(ctx context.Context, max int) *Request {
	return &Request{member: m, terms: lease.Terms{Holder: &m.holder}, max: max, ctx: ctx, done: make(chan struct{}, 1)}
}

// await submits the request and returns its leases. It releases the lock.
func (r *Request) await() ([]*lease.Lease, error) {
	if !r.submit() {
		return nil, kafka.ErrClosed
	}
	return r.result()
}

// result waits for the end of a request that has been submitted. It takes the lock.
func (r *Request) result() ([]*lease.Lease, error) {
	if r.order != nil && r.order.Wait > 0 {
		defer time.AfterFunc(r.order.Wait, r.askForLastLook).Stop()
	}
	select {
	case <-r.done:
	case <-r.ctx.Done():
		if err := r.giveUp(); err != nil {
			return nil, err
		}
	}
	if len(r.leases) == 0 && !r.timedOut {
		return nil, kafka.ErrClosed
	}
	return r.leases, nil
}

// submit adds the request to the waiting ones, and reports whether it may. It releases the lock.
func (r *Request) submit() bool {
	s := r.member.set
	q := s.queue
	if r.member.draining || (r.pool != nil && r.pool.draining) {
		q.Unlock()
		return false
	}
	r.member.applyDeferred()
	r.member.hasAsked = true
	s.requests = append(s.requests, r)
	s.gatherer.arrive()
	mustWake := !s.wakeAsked
	s.wakeAsked = true
	q.Unlock()

	if mustWake {
		q.Wake()
	}
	return true
}

// askForLastLook makes the next round end the request if that round finds no job for it. A request that simply gave up would lose the
// jobs whose attempts are being stored, and so would never get a job if a sync takes longer than the request's wait.
func (r *Request) askForLastLook() {
	q := r.member.set.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	if !r.ended {
		r.isExpiring = true
		q.Wake()
	}
}

// giveUp ends a request whose context has ended, and returns the error for its caller. It returns nil if the request
// has ended first: leases that were handed out must reach the caller.
func (r *Request) giveUp() error {
	q := r.member.set.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	if r.ended {
		return nil
	}

	q.Begin()
	r.member.set.core.NoteFreeWorker()
	r.unlist()
	r.cancel()
	if err := r.member.blockingError(); err != nil {
		return fmt.Errorf("%w; records are held back: %w", kafka.ContextError(r.ctx), err)
	}
	return kafka.ContextError(r.ctx)
}

// unlist removes a request whose context has ended from Set.requests. It also removes all requests that share the context, so that
// stopping n callers does not take n passes.
func (r *Request) unlist() {
	s := r.member.set
	if !r.unlisted {
		s.requests = slices.DeleteFunc(s.requests, func(other *Request) bool {
			other.unlisted = other.ctx != nil && other.ctx.Done() == r.ctx.Done()
			return other.unlisted
		})
	}
}

// cancel ends the request without jobs. The caller takes it out of Set.requests.
func (r *Request) cancel() {
	s := r.member.set
	if s.poison.IsBlocked {
		s.queue.Wake() // other members may have waited for this request to run a job alone
	}
	for _, l := range r.leases {
		l.End(lease.Ack{Type: lease.Return})
		r.member.pacer.Undo()
	}
	r.member.holder.ActiveAt = s.queue.Now.Elapsed
	r.leases = nil
	r.ended = true
	r.done <- struct{}{}
}

// cancelRequests ends the chosen requests, also those whose attempts are being committed.
func (s *Set) cancelRequests(chosen func(*Request) bool) {
	var others []*Request
	for _, r := range s.requests {
		if chosen(r) {
			r.cancel()
		} else {
			others = append(others, r)
		}
	}
	s.requests = others

	for _, r := range s.serving {
		if !r.ended && chosen(r) {
			r.cancel()
		}
	}
}

// wantsMore reports whether the request can take another job now. If only the member's rate forbids that, it sets a timer that starts a
// round when the rate allows the next job.
func (r *Request) wantsMore() bool {
	if len(r.leases) >= r.max || r.member.isFull() || (r.ctx != nil && r.ctx.Err() != nil) {
		return false
	}
	m := r.member
	q := m.set.queue
	next := m.pacer.Next()
	if !next.After(q.Now.Time) {
		return true
	}
	if !next.Equal(m.paceAt) {
		m.paceAt = next
		q.Clock.Schedule(&m.paceTimer, time.Until(next))
	}
	return false
}

// Wants reports whether the request takes jobs of a partition of its member's topics.
func (r *Request) Wants(p *ledger.Partition) bool {
	return !r.member.isSession() || r.order.Partitions[p.ID.Topic][p.TP.Partition]
}

// Kinds returns the kinds that the request's member runs.
func (r *Request) Kinds() *kinds.Set { return r.member.kinds }

// Lease puts the first job of a span into work for the request. rec is its record.
func (r *Request) Lease(p *ledger.Partition, span *jobtable.Job, rec *records.Record, isAlone bool) {
	m := r.member
	l := m.set.leases.Grant(p, span, rec, &r.terms, isAlone)
	r.leases = append(r.leases, l)
	m.pacer.Start(p.Queue.Now.Time)
	if r.order == nil {
		return
	}

	l.NoteOrder(r.order.IsStanding)
	r.bytes += rec.ContentSize()
	if r.bytes >= r.order.MaxBytes {
		r.max = len(r.leases)
	}
}
