package stream

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
)

// Reject returns the error with which a handler of Queue.Run makes its record dead at once. It may be wrapped further.
// It has the text of err and matches it. err may be nil.
func Reject(err error) error { return kafka.Reject(err) }

// TypedHandler returns a handler for Queue.Run that decodes each record for fn. A record that does not decode is
// rejected, with the *DecodeError as the reason.
func TypedHandler[K, V any](
	k Codec[K], v Codec[V], fn func(ctx context.Context, d *Delivery, r TypedRecord[K, V]) error,
) func(ctx context.Context, d *Delivery) error {
	codecs := &TypedConsumer[K, V]{k: k, v: v}
	return func(ctx context.Context, d *Delivery) error {
		r, err := codecs.decode(d.Record)
		if err != nil {
			return Reject(err)
		}
		return fn(ctx, d, r)
	}
}

// handlerGrace is how long Run waits for handlers after it has ended their contexts.
const handlerGrace = 100 * time.Millisecond

// queueRun is one call of Run.
type queueRun struct {
	*queueClient
	fn       func(ctx context.Context, d *Delivery) error
	taking   context.Context // ends when no new record is to be taken
	handling context.Context // ends when the drain is over
	busy     atomic.Int64    // goroutines, and one for Run until it drains
	idle     chan struct{}   // closed when busy reaches 0
	commits  chan struct{}   // a semaphore for the accepts whose OnCommit has not returned
}

func (q *queueClient) Run(ctx context.Context, fn func(ctx context.Context, d *Delivery) error) error {
	if fn == nil {
		return fmt.Errorf("%w: the handler is nil", kafka.ErrInvalidConfig)
	}
	q.mu.Lock()
	if q.closing.Err() != nil {
		q.mu.Unlock()
		return kafka.ErrClosed
	}
	q.runs.Add(1)
	q.mu.Unlock()
	defer q.runs.Done()

	handling, stopHandlers := context.WithCancel(context.WithoutCancel(ctx))
	defer stopHandlers()
	r := &queueRun{queueClient: q, fn: fn, taking: ctx, handling: handling, idle: make(chan struct{})}
	r.commits = make(chan struct{}, 2*q.c.Workers) // one that is durable, and one that waits for the next attempt
	r.busy.Add(1)
	for range q.c.Workers {
		r.spawn(r.work)
	}
	var why error = kafka.ErrClosed
	select {
	case <-ctx.Done():
		why = kafka.ContextError(ctx)
	case <-q.closing.Done():
	}
	r.done()
	r.awaitIdle(q.c.DrainTimeout, q.aborted.Done())
	stopHandlers()
	r.awaitIdle(handlerGrace, nil)
	q.m.ReturnAll(r)
	if err := q.m.Queue().Drain(q.aborted); err != nil {
		if why != kafka.ErrClosed {
			return err // without ctx's error, which callers take for a clean stop
		}
		return errors.Join(why, err)
	}
	return why
}

func (r *queueRun) spawn(fn func()) {
	r.busy.Add(1)
	go func() {
		defer r.done()
		fn()
	}()
}

func (r *queueRun) done() {
	if r.busy.Add(-1) == 0 {
		close(r.idle)
	}
}

func (r *queueRun) awaitIdle(limit time.Duration, abort <-chan struct{}) {
	t := time.NewTimer(limit)
	defer t.Stop()
	select {
	case <-r.idle:
	case <-t.C:
	case <-abort:
	}
}

// work is one worker.
func (r *queueRun) work() {
	stopped := false
	defer func() {
		if !stopped { // runtime.Goexit
			r.spawn(r.work)
		}
	}()
	want := queue.Request{Max: 1, RunTime: r.c.MaxRunTime, Backoff: r.backoff, Owner: r}
	for !stopped {
		ls, err := r.m.Acquire(r.taking, want)
		if stopped = err != nil; !stopped {
			r.handle(ls[0])
		}
	}
}

var errGoexit = errors.New("the handler called runtime.Goexit")

// handle runs the handler for a lease, and answers however it ends.
func (r *queueRun) handle(l *queue.Lease) {
	if r.taking.Err() != nil || r.closing.Err() != nil {
		_, _ = r.m.Answer(queue.Answer{Lease: l, Verdict: queue.Return}) // or Run has returned it
		return
	}
	ctx, cancel := context.WithDeadline(r.handling, l.FirstDeadline)
	defer cancel()
	a, returned, err := queue.Answer{Lease: l, Verdict: queue.Accept}, false, error(nil)
	var ends []func(error)
	defer func() {
		if v := recover(); !returned {
			if err = errGoexit; v != nil {
				err = fmt.Errorf("the handler panicked: %v", v)
			}
			a.Verdict, a.Reason = queue.Release, err.Error()
			r.e.o.Logger.Error("queue handler panicked or exited", "queue", r.c.Group, "partition", l.TopicPartition,
				"offset", l.Offset, "attempt", l.Attempt, "error", err, "stack", string(debug.Stack()))
		}
		defer r.report(a)
		r.interceptEnd(ends, err)
	}()
	d := newDelivery(l)
	r.interceptConsume(d)
	ctx, ends = r.interceptHandle(ctx, d)
	if err = r.fn(ctx, d); err != nil { // the error's methods may panic too
		a.Verdict, a.Reason = queue.Release, err.Error()
		if kafka.IsRejection(err) {
			a.Verdict = queue.Reject
		}
	}
	returned = true
}

// report gives the queue a handler's answer.
func (r *queueRun) report(a queue.Answer) {
	if r.handling.Err() != nil {
		a.Verdict = queue.Return
	}
	if a.Verdict == queue.Release {
		a.Delay = r.backoff(int(a.Lease.Attempt))
	}
	// After an error the lease has run out, or the handler has answered by itself.
	commit, err := r.m.Answer(a)
	if err == nil && a.Verdict == queue.Accept && len(r.c.Interceptors) > 0 {
		l := a.Lease
		r.commits <- struct{}{}
		r.spawn(func() {
			defer func() { <-r.commits }()
			if commit.Wait(r.aborted) == nil {
				r.interceptAccept(l)
			}
		})
	}
}
