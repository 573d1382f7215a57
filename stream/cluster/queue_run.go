package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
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
	_ = q.accepted.flush(q.aborted)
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
		if l.run == r && (l.due.IsZero() || l.isDue()) {
			l.due, due = time.Now(), append(due, l)
		}
	}
	r.q.mu.changed.broadcast()
	return due
}

// work gives each handler a goroutine of its own, so that it outlives a runtime.Goexit and can enforce MaxRunTime.
func (r *queueRun) work(taking context.Context) {
	for {
		ds, err := r.q.receive(taking, 1, r)
		if err != nil {
			return
		}
		ctx, cancel := context.WithDeadline(r.handling, ds[0].Deadline)
		done := make(chan struct{})
		go func() {
			defer close(done)
			r.handle(ctx, ds[0])
		}()
		if _ = await(ctx, done); ctx.Err() != nil {
			_, _ = r.q.decide(r.handling, ackRelease, -1, ctx.Err(), ds[0])
		}
		<-done
		cancel()
	}
}

// rejectionType is the type of stream.Reject's errors, which is not exported.
var rejectionType = reflect.TypeOf(stream.Reject(nil))

func (r *queueRun) handle(limit context.Context, d *stream.Delivery) {
	q, ctx := r.q, limit
	answer, delay, err := ackRelease, time.Duration(-1), errors.New("the handler called runtime.Goexit")
	var ends []func(error)
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("the handler panicked: %v", v)
			q.c.o.Logger.Error("queue handler panicked", "queue", kafka.Printable(q.cfg.Group), "error", err,
				"stack", string(debug.Stack()))
		}
		for _, end := range slices.Backward(ends) {
			q.c.callRecovering(func() { end(err) })
		}
		_, _ = q.decide(limit, answer, delay, err, d) // fails if it is too late, or the handler has answered
	}()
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
	} else if errors.As(err, reflect.New(rejectionType).Interface()) {
		answer, delay = ackReject, 0
	}
}
