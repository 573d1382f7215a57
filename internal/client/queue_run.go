package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// handlerGrace is how long Run waits for handlers after it has ended their contexts.
const handlerGrace = 100 * time.Millisecond

// stepsShareOfDrain splits DrainTimeout. Workflows may begin new steps for the first 1/stepsShareOfDrain of it, so that a short
// workflow can still finish. The rest is for the last step.
const stepsShareOfDrain = 10

// QueueDriver is the backend of one call of Queue.Run. A Lease is its hold on one record, and a Delivery is what the
// handler gets. All workers call it at once.
type QueueDriver[Lease, Delivery any] interface {
	// NewWorker returns the backend of one goroutine.
	NewWorker() QueueWorker[Lease]
	// Job names the record and the attempt.
	Job(Lease) Job
	// ContextOf returns the memory for the context of the lease's handler.
	ContextOf(Lease) *HandlerContext
	// Deliver returns the record for the handler, after the interceptors' OnConsume.
	Deliver(Lease) Delivery
	// Drain tells the driver that Run has begun to stop.
	Drain()
	// Finish gives back the records that have no acknowledgement, and waits until all acknowledgements are durable or ctx ends.
	Finish(ctx context.Context) error
}

// QueueWorker is the backend of one worker, which calls its methods in this order.
type QueueWorker[Lease any] interface {
	// Acquire waits for one record. An error ends the worker, so it comes only when ctx has ended or the queue closes.
	Acquire(ctx context.Context) (Lease, error)
	// Limit returns the handler's context, which ends with parent, after MaxRunTime, or if the lease is lost or the job
	// cancelled. The record stays with the worker after MaxRunTime. cancel is called after Acknowledge.
	Limit(parent context.Context, lease Lease) (ctx context.Context, cancel context.CancelFunc)
	// Acknowledge ends the lease, at the latest in the next Acquire or Close, without waiting until that is durable. It does
	// nothing if the lease is lost, or the handler has acknowledged it by itself.
	Acknowledge(Lease, Ack)
	// Close is the last call.
	Close()
}

// QueueRun is one call of Queue.Run. Set the exported fields, and call Run.
type QueueRun[Lease, Delivery any] struct {
	Driver       QueueDriver[Lease, Delivery]
	Life         *QueueLife
	Handler      func(context.Context, Delivery) error
	Interceptors []HandlerInterceptor[Delivery]
	Workers      int
	DrainTimeout time.Duration
	Backoff      *JobBackoff
	Logger       *slog.Logger
	Queue        string // the name for the logger
	// NotAfter returns a job's deadline by the clock of package time, or zero. It is nil if the backend has no deadlines.
	NotAfter func(Delivery) time.Time
	// ReturnUsesAttempt says that the backend counts an attempt even if the record is given back.
	ReturnUsesAttempt bool

	taking   context.Context // ends when no new record is to be taken
	handling context.Context // ends when the drain is over
	busy     atomic.Int64    // goroutines, and one for Run until it drains
	idle     chan struct{}   // closed when busy reaches 0
	pool     workerPool
}

// Run calls the handler on Workers goroutines until ctx ends or the queue closes. Then it stops in steps:
//
//  1. Workers take no further record.
//  2. Running handlers have DrainTimeout to finish, unless Close runs out of time. After a tenth of it, workflows are put down.
//  3. Their contexts end, and they have handlerGrace to return. Whatever they return now, their records go back.
//  4. The driver takes back the records of handlers that are stuck, and makes all acknowledgements durable.
func (r *QueueRun[Lease, Delivery]) Run(ctx context.Context) error {
	if r.Handler == nil {
		return fmt.Errorf("%w: the handler is nil", kafka.ErrInvalidConfig)
	}
	if admitted := r.Life.admitRun(); !admitted {
		return kafka.ErrClosed
	}
	defer r.Life.runs.Done()

	handling, stopHandlers := context.WithCancel(context.WithoutCancel(ctx))
	defer stopHandlers()
	r.taking = ctx
	r.handling = handling
	r.idle = make(chan struct{})
	r.pool.permits = make(chan struct{}, r.Workers)
	r.pool.startWorker = func() { r.Go(r.work) }
	r.busy.Add(1)
	for range r.Workers {
		r.Go(r.work)
	}

	var why error = kafka.ErrClosed
	select {
	case <-ctx.Done():
		why = kafka.ContextError(ctx)
	case <-r.Life.Closing.Done():
	}

	r.Driver.Drain()
	r.done()
	r.awaitIdle(r.DrainTimeout/stepsShareOfDrain, r.Life.Aborted.Done())
	r.pool.isStopping.Store(true)
	r.awaitIdle(r.DrainTimeout-r.DrainTimeout/stepsShareOfDrain, r.Life.Aborted.Done())
	stopHandlers()
	r.awaitIdle(handlerGrace, nil)

	err := r.Driver.Finish(r.Life.Aborted)
	switch {
	case err == nil:
		return why
	case why == kafka.ErrClosed:
		return errors.Join(why, err)
	}
	return err // without ctx's error, which callers take for a clean stop
}

// Go runs fn on a goroutine that the drain waits for, as it does for a handler. A driver may call it inside Acknowledge.
func (r *QueueRun[Lease, Delivery]) Go(fn func()) {
	r.busy.Add(1)
	go func() {
		defer r.done()
		fn()
	}()
}

func (r *QueueRun[Lease, Delivery]) done() {
	if left := r.busy.Add(-1); left == 0 {
		close(r.idle)
	}
}

// awaitIdle waits until all goroutines have ended, limit has passed, or abort is closed.
func (r *QueueRun[Lease, Delivery]) awaitIdle(limit time.Duration, abort <-chan struct{}) {
	if limit <= 0 {
		return
	}
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-r.idle:
	case <-timer.C:
	case <-abort:
	}
}

// work is one worker. Handlers run on its goroutine, so it starts a successor if one of them calls runtime.Goexit.
func (r *QueueRun[Lease, Delivery]) work() {
	stopped := false
	defer func() {
		if !stopped {
			r.Go(r.work)
		}
	}()
	worker := r.Driver.NewWorker()
	defer worker.Close()
	for {
		lease, err := worker.Acquire(r.taking)
		if err != nil || r.handle(worker, lease) {
			stopped = true
			return
		}
	}
}
