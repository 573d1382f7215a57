package stream

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/member"
)

// Reject returns an error that a handler of Queue.Run can return to make its record dead at once, without further attempts. The
// error has the text of err, matches err in errors.Is, and may be wrapped. err may be nil.
func Reject(err error) error { return kafka.Reject(usercode.SafeError(err)) }

// Snooze returns an error that a handler of Queue.Run can return to postpone its job. The job is delivered again after d, and the
// attempt does not count. The job keeps its slot (see QueueConfig.PerKey). The error may be wrapped.
//
// In a share group the attempt counts, so a job that snoozes in its last attempt is dead. See also RetryAfter.
func Snooze(d time.Duration) error { return &kafka.Delayed{Delay: d, IsSnooze: true} }

// RetryAfter returns an error that a handler of Queue.Run can return to fail its attempt and retry after d instead of the
// backoff. After five retries, the job waits for the longer of the two. The error has the text of err, matches err in errors.Is, and may
// be wrapped. err may be nil.
//
// In a share group the client keeps the job locked for d. The delay ends early if the queue closes or
// loses its connection.
func RetryAfter(d time.Duration, err error) error {
	return &kafka.Delayed{Delay: d, Err: usercode.SafeError(err)}
}

// IsRejection reports whether err is or wraps an error of Reject. With IsSnooze and DelayOf, it lets code that wraps a
// handler tell how the attempt has ended.
func IsRejection(err error) bool { return kafka.IsRejection(err) }

// IsSnooze reports whether err is or wraps an error of Snooze or Suspend.
func IsSnooze(err error) bool {
	delayed, ok := errors.AsType[*kafka.Delayed](err)
	return ok && delayed.IsSnooze
}

// IsSuspension reports whether err is or wraps an error of Suspend.
func IsSuspension(err error) bool {
	delayed, ok := errors.AsType[*kafka.Delayed](err)
	return ok && delayed.IsSuspension
}

// DelayOf returns the delay of an error from Snooze or RetryAfter. err may also wrap such an error. Otherwise ok is false.
func DelayOf(err error) (d time.Duration, ok bool) {
	if delayed, ok := errors.AsType[*kafka.Delayed](err); ok {
		return delayed.Delay, true
	}
	return 0, false
}

// TypedHandler returns a handler for Queue.Run that decodes each record for fn. A record that does not decode is
// rejected, with the *DecodeError as the reason. But if the codec's error comes from RetryAfter or Snooze, the job waits as if fn had
// returned that error.
func TypedHandler[K, V any](
	k Codec[K], v Codec[V], fn func(ctx context.Context, d *Delivery, r TypedRecord[K, V]) error,
) func(ctx context.Context, d *Delivery) error {
	codecs := &TypedConsumer[K, V]{k: k, v: v}
	return func(ctx context.Context, d *Delivery) error {
		r, err := codecs.decode(d.Record)
		if _, isPassing := DelayOf(err); isPassing {
			return err
		}
		if err != nil {
			return Reject(err)
		}
		return fn(ctx, d, r)
	}
}

func (q *queueClient) Run(ctx context.Context, fn func(ctx context.Context, d *Delivery) error) error {
	ctx = usercode.OrBackground(ctx)
	driver := &runDriver{queueClient: q, pool: q.member.NewPool(q.config.MaxRunTime)}
	// Each worker has one accept that is durable, and one that waits for the commit of its next attempt.
	driver.commits = make(chan struct{}, 2*q.config.Workers)
	driver.run = client.QueueRun[*lease.Lease, *Delivery]{
		Driver: driver, Life: q.life, Handler: fn,
		Interceptors: client.HandlerInterceptors[*Delivery](q.config.Interceptors),
		Workers:      q.config.Workers, DrainTimeout: q.config.DrainTimeout, Backoff: &q.backoff,
		Logger: q.logger, Queue: q.config.Group, NotAfter: new(deliveryInside).NotAfter,
	}
	return driver.run.Run(ctx)
}

// runDriver implements client.QueueDriver on an engine, for one call of Run. The loop is in internal/client.
type runDriver struct {
	*queueClient
	run     client.QueueRun[*lease.Lease, *Delivery]
	pool    *member.Pool
	commits chan struct{} // a semaphore for the accepts whose OnCommit has not returned
}

func (d *runDriver) NewWorker() client.QueueWorker[*lease.Lease] {
	return &runWorker{driver: d, worker: d.pool.NewWorker()}
}

func (d *runDriver) Job(lease *lease.Lease) client.Job {
	return client.Job{Partition: lease.TopicPartition, Offset: lease.Offset, Attempt: int(lease.Attempt)}
}

func (d *runDriver) ContextOf(lease *lease.Lease) *client.HandlerContext { return &lease.Handler }

func (d *runDriver) Deliver(lease *lease.Lease) *Delivery {
	delivery := d.newDelivery(lease)
	d.interceptConsume(delivery)
	return delivery
}

func (d *runDriver) Drain() { d.pool.Drain() }

func (d *runDriver) Finish(ctx context.Context) error {
	d.pool.Close()
	return d.engine.confirmClose(ctx, d.member.Queue().Drain(ctx))
}

// runWorker implements client.QueueWorker on an engine.
type runWorker struct {
	driver *runDriver
	worker *member.Worker
	// scope is the parent of this worker's handler contexts, until the queue cancels it through interrupt. A scope for each job
	// would cost more, and all workers would contend for the lock of the parent context.
	scope     context.Context
	interrupt *context.CancelCauseFunc
	deadlines *client.Deadlines // under scope
}

func (w *runWorker) Acquire(ctx context.Context) (*lease.Lease, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return w.worker.Acquire() // Drain ends the wait
}

// Limit returns the handler's context, which ends after MaxRunTime or when the queue interrupts the job. The pool, not Limit,
// reports a handler that keeps running.
func (w *runWorker) Limit(parent context.Context, lease *lease.Lease) (context.Context, context.CancelFunc) {
	if w.scope == nil || w.scope.Err() != nil {
		w.endScope()
		w.interrupt = new(context.CancelCauseFunc)
		w.scope, *w.interrupt = client.WithInterrupt(parent)
		w.deadlines = client.NewDeadlines(w.scope)
	}
	lease.InterruptWith(w.interrupt)
	return w.deadlines.Next(lease.FirstDeadline)
}

func (w *runWorker) Acknowledge(l *lease.Lease, ack client.Ack) {
	d := w.driver
	if w.wasFenced() { // the handler was cut short, so its result says nothing about the job
		ack = client.Ack{Type: client.Return}
	}
	if ack.Type == client.Accept && len(d.config.Interceptors) == 0 {
		w.worker.AcceptWithNext(l)
		return
	}
	a := lease.AckOf(ack)
	a.Lease = l
	commit, err := d.member.Acknowledge(a)
	// An error means that Run has stopped, or that the handler has already acknowledged the job itself.
	if commit == nil || err != nil || ack.Type != client.Accept {
		return
	}

	// OnCommit waits for the sync on another goroutine, so that the worker's next attempt can share that sync.
	d.commits <- struct{}{}
	d.run.Go(func() {
		defer func() { <-d.commits }()
		if commit.Wait(d.life.Aborted) == nil {
			d.interceptAccept(l)
		}
	})
}

// wasFenced reports whether the last handler's context was ended because a standby may have taken over.
func (w *runWorker) wasFenced() bool {
	return w.scope != nil && w.scope.Err() != nil && errors.Is(context.Cause(w.scope), kafka.ErrLeaseLost)
}

func (w *runWorker) Close() {
	w.worker.Close()
	w.endScope()
}

func (w *runWorker) endScope() {
	if w.interrupt != nil {
		w.deadlines.Close()
		(*w.interrupt)(nil)
	}
}
