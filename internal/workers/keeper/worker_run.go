package keeper

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/stream"
)

// run is one call of Run. It implements client.QueueDriver, and client.QueueWorker for all its goroutines.
type run struct {
	worker *Worker
	taking context.Context // ends when the drain begins
	stop   context.CancelFunc
	ended  chan struct{} // closed when takeJobs has returned

	free  atomic.Int64  // handlers that wait, and for which no job has been taken
	freed chan struct{} // signals that free has risen
	ready chan *heldJob // has room for a job for each handler
}

// unbegun is the acknowledgement that gives back a job which no handler has begun.
var unbegun = lease.Ack{Type: lease.Return, IsOrderly: true}

// Run implements stream.Queue.
func (w *Worker) Run(ctx context.Context, fn func(ctx context.Context, d *stream.Delivery) error) error {
	ctx, cancel := context.WithCancelCause(usercode.OrBackground(ctx))
	defer cancel(nil)
	r := &run{worker: w, ended: make(chan struct{}), freed: make(chan struct{}, 1), ready: make(chan *heldJob, w.config.Workers)}
	r.taking, r.stop = context.WithCancel(ctx)
	go func() {
		defer close(r.ended)
		if err := r.takeJobs(); endsRun(err) {
			cancel(err)
		}
	}()
	defer r.Drain()

	loop := client.QueueRun[*heldJob, *stream.Delivery]{
		Driver: r, Life: w.life, Handler: fn,
		Interceptors: client.HandlerInterceptors[*stream.Delivery](w.config.Interceptors),
		Workers:      w.config.Workers, DrainTimeout: w.config.DrainTimeout, Backoff: &w.backoff,
		Logger: w.client.logger, Queue: w.config.Group, NotAfter: internals.NotAfter,
	}
	err := loop.Run(ctx)
	if cause := context.Cause(ctx); endsRun(cause) {
		return cause // without context.Canceled, which callers take for a clean stop
	}
	return err
}

func endsRun(err error) bool { return errors.Is(err, kafka.ErrUnknownGroup) || errors.Is(err, ErrLost) }

// takeJobs asks for as many jobs as handlers are free. It fetches none ahead, since another worker could run those.
func (r *run) takeJobs() error {
	for r.awaitFreeHandler() {
		leases, err := r.worker.take(r.taking, int(r.free.Load()), r)
		if err != nil {
			return err
		}
		r.free.Add(-int64(len(leases)))
		for _, l := range leases {
			if l.isTrial {
				r.awaitAlone(l)
			}
			select {
			case r.ready <- l:
			case <-r.taking.Done(): // there are more handlers than Workers while some stand aside
				l.ackLater(unbegun)
			}
		}
	}
	return nil
}

const maxTrialWait = 30 * time.Second

// awaitAlone waits for the worker's other jobs to end before a trial (see lease.Lease.IsTrial). No job starts meanwhile, so it
// gives up after maxTrialWait. The keeper does not blame a crash on a job that has run together with others.
func (r *run) awaitAlone(trial *heldJob) {
	ctx, cancel := context.WithTimeout(r.taking, maxTrialWait)
	defer cancel()
	_ = r.worker.awaitState(ctx, trial.isAlone)
}

func (r *run) awaitFreeHandler() bool {
	for r.free.Load() == 0 {
		select {
		case <-r.freed:
		case <-r.taking.Done():
			return false
		}
	}
	// Jobs whose acknowledgements pile up would all run again after a crash.
	w := r.worker
	return w.awaitState(r.taking, func() bool { return w.mu.unconfirmed+w.mu.unreported <= 2*w.config.Workers }) == nil
}

// isAlone reports whether the worker has no other job that can be expected to end. It needs mu.
func (l *heldJob) isAlone() bool {
	for other := range l.worker.mu.leases {
		if !other.isTrial && other.overran == 0 {
			return false
		}
	}
	return true
}

func (r *run) NewWorker() client.QueueWorker[*heldJob] { return r }

func (r *run) Job(l *heldJob) client.Job {
	return client.Job{Partition: l.id.TopicPartition, Offset: l.id.Offset, Attempt: l.attempt}
}

func (r *run) ContextOf(l *heldJob) *client.HandlerContext { return &l.handler }

func (r *run) Deliver(l *heldJob) *stream.Delivery {
	d := l.takeDelivery()
	r.worker.interceptConsume(d)
	return d
}

// Drain gives back at once the jobs that no handler has begun.
func (r *run) Drain() {
	r.stop()
	<-r.ended
	for {
		select {
		case l := <-r.ready:
			l.ackLater(unbegun)
		default:
			return
		}
	}
}

func (r *run) Finish(ctx context.Context) error {
	return r.worker.drain(ctx, func(l *heldJob) bool { return l.run == r })
}

func (r *run) Acquire(context.Context) (*heldJob, error) {
	for r.taking.Err() == nil {
		r.free.Add(1)
		chans.Signal(r.freed)
		select {
		case l := <-r.ready:
			if l.mayStart() {
				return l, nil
			}
			l.ackLater(unbegun)
		case <-r.taking.Done():
		}
	}
	return nil, kafka.ErrClosed
}

// mayStart reports whether the lease still holds and its handler has not been told to stop. It reads the clock itself, because
// the timers of a process that was frozen fire late. It takes mu.
func (l *heldJob) mayStart() bool {
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	return l.cause == nil && time.Now().Before(l.until)
}

func (r *run) Limit(parent context.Context, l *heldJob) (context.Context, context.CancelFunc) {
	w := r.worker
	limit := time.Now().Add(w.config.MaxRunTime)
	l.delivery.Deadline = limit
	scope, interrupt := client.WithInterrupt(parent)
	ctx, cancel := context.WithDeadline(scope, limit)

	w.mu.Lock()
	defer w.mu.Unlock()
	l.limit = limit
	l.interrupt = interrupt
	w.mu.renewal.ringBy(limit.Add(client.OverrunGrace))
	if l.cause != nil {
		interrupt(l.cause)
	}
	return ctx, func() {
		cancel()
		interrupt(nil)
	}
}

func (r *run) Acknowledge(l *heldJob, result client.Ack) {
	ack := lease.AckOf(result)
	ack.Reason = clip(ack.Reason)
	r.worker.mu.Lock()
	lacksKeeper := r.worker.mu.refusal != nil || !time.Now().Before(l.until)
	wasCutShort := errors.Is(l.cause, kafka.ErrLeaseLost) || (ack.Type != lease.Accept && lacksKeeper)
	r.worker.mu.Unlock()
	if wasCutShort { // its result says nothing about the job
		ack = lease.Ack{Type: lease.Return}
	}
	l.ackLater(ack)
}

func (r *run) Close() {}
