package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// queueRun is one call of Run.
type queueRun struct {
	q        *queue
	fn       func(context.Context, *stream.Delivery) error
	handling context.Context // ends when the drain is over
}

func (q *queue) Run(ctx context.Context, fn func(context.Context, *stream.Delivery) error) error {
	if fn == nil {
		return fmt.Errorf("%w: the handler is nil", kafka.ErrInvalidConfig)
	}
	q.mu.Lock()
	closed := q.closing.Err() != nil
	if !closed {
		q.runs.Add(1)
		defer q.runs.Done()
	}
	if q.mu.Unlock(); closed {
		return kafka.ErrClosed
	}
	handling, stopHandlers := context.WithCancel(context.WithoutCancel(ctx))
	r, idle := &queueRun{q, fn, handling}, make(chan struct{})
	go func() {
		defer close(idle)
		var workers sync.WaitGroup
		for range q.cfg.Workers {
			workers.Go(func() { r.work(ctx) })
		}
		workers.Wait()
	}()
	why := cmp.Or[error](await(ctx, q.closing.Done()), kafka.ErrClosed)
	awaitFor(q.aborted, idle, q.cfg.DrainTimeout)
	stopHandlers()
	awaitFor(context.Background(), idle, 100*time.Millisecond)
	err := awaitAnswers(q.aborted, r.releaseAll())
	q.flushEvents(q.aborted)
	if why == kafka.ErrClosed {
		return errors.Join(why, err)
	}
	return cmp.Or(err, why) // callers take ctx's error for a clean stop
}

// releaseAll releases the records of handlers that have not finished. It returns the leases whose answers are due.
func (r *queueRun) releaseAll() (due []*lease) {
	r.q.mu.Lock()
	defer r.q.mu.Unlock()
	for _, l := range r.q.mu.leases {
		if l.run == r && !l.answered {
			r.q.setAnswer(l, ackRelease, 0, errStopped)
		}
		if l.run == r && l.isDue() {
			due = append(due, l)
		}
	}
	r.q.mu.changed.broadcast()
	return due
}

func (r *queueRun) work(taking context.Context) {
	for {
		ls, err := r.q.acquire(taking, 1, r)
		if err != nil {
			return
		}
		r.supervise(ls[0])
	}
}

// supervise runs the handler on a goroutine of its own, so that the worker outlives a runtime.Goexit. The handler's
// context ends after MaxRunTime, or when the lease is lost: another worker may then have the record.
func (r *queueRun) supervise(l *lease) {
	leased, lose := context.WithCancelCause(r.handling)
	defer lose(nil)
	ctx, cancel := context.WithDeadline(leased, l.delivery.Deadline)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.handle(ctx, l)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	case <-l.done:
		if l.err != nil {
			lose(l.err)
		}
	}
	_, err := r.q.decide(r.handling, ackRelease, -1, errLeaseOver, l.delivery) // fails if there is an answer
	if err == nil {
		r.q.mu.Lock()
		r.q.mu.counts.Expired++
		r.q.mu.Unlock()
	}
	<-done
}

var errGoexit = errors.New("the handler called runtime.Goexit")

func (r *queueRun) handle(limit context.Context, l *lease) {
	q, ctx, d := r.q, limit, l.delivery
	answer, delay, err := ackRelease, time.Duration(-1), errGoexit
	var ends []func(error)
	defer func() {
		v := recover()
		if v != nil {
			err = fmt.Errorf("the handler panicked: %v", v)
		}
		if v != nil || err == errGoexit {
			q.c.o.Logger.Error("queue handler panicked or exited", "queue", kafka.Printable(q.cfg.Group),
				"partition", l.tp, "offset", l.offset, "attempt", l.attempt, "error", err, "stack", string(debug.Stack()))
		}
		for _, end := range slices.Backward(ends) {
			q.c.callRecovering(func() { end(err) })
		}
		_, _ = q.decide(limit, answer, delay, err, d) // fails if it is too late, or the handler has answered
	}()
	q.interceptConsume(d)
	for _, i := range q.cfg.Interceptors {
		if h, ok := i.(stream.HandlerInterceptor); ok {
			q.c.callRecovering(func() {
				derived, end := h.OnHandle(ctx, d)
				if ctx = cmp.Or(derived, ctx); end != nil {
					ends = append(ends, end)
				}
			})
		}
	}
	if err = r.fn(ctx, d); err == nil {
		answer, delay = ackAccept, 0
	} else if kafka.IsRejection(err) {
		answer, delay = ackReject, 0
	}
}
