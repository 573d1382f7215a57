package client

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
)

// These keys find a handler's lease and its Run in the handler's context. The context passes through the application's
// interceptors and handlers, which know nothing of either.

type leaseKey struct{}
type runningKey struct{}
type exitKey struct{}
type loggedKey struct{}
type leasedKey struct{}
type scopeKey struct{}

// HandlerContext is the context of a handler. It is a field of a lease, so that a job costs no further allocation. Only QueueRun sets it.
type HandlerContext struct {
	context.Context
	lease   any // its type is the driver's; see LeaseOf
	running runningHandler

	exitError     error // see SetExitError
	isDeathLogged bool  // see NoteDeathLogged

	notAfter *notAfter // nil unless the job's deadline is that of the context
}

// Value implements context.Context.
func (c *HandlerContext) Value(key any) any {
	switch key.(type) {
	case leaseKey:
		return c.lease
	case runningKey:
		return &c.running
	case exitKey:
		return &c.exitError
	case loggedKey:
		return &c.isDeathLogged
	case scopeKey:
		return c
	}
	return c.Context.Value(key)
}

// WithLease returns a context for a call that a handler in another process makes.
func WithLease[Lease any](ctx context.Context, lease Lease) context.Context {
	return context.WithValue(ctx, leaseKey{}, lease)
}

// LeaseOf returns the lease of the handler from whose context ctx is derived. ok is false if there is no lease of type Lease.
func LeaseOf[Lease any](ctx context.Context) (lease Lease, ok bool) {
	lease, ok = ctx.Value(leaseKey{}).(Lease)
	return lease, ok
}

// IsOfHandler reports whether ctx is derived from the context of a queue's handler.
func IsOfHandler(ctx context.Context) bool { return ctx.Value(leaseKey{}) != nil }

// WithInterrupt is context.WithCancelCause for the parent of handlers' contexts. With the cause kafka.ErrJobCancelled the handler
// keeps its lease, so the contexts of WhileLeased do not end. Any other cause ends them, even after a cancellation.
func WithInterrupt(parent context.Context) (context.Context, context.CancelCauseFunc) {
	leased, endLease := context.WithCancelCause(parent)
	ctx, cancel := context.WithCancelCause(context.WithValue(leased, leasedKey{}, leased))
	return ctx, func(cause error) {
		if cause == kafka.ErrJobCancelled {
			cancel(cause)
		} else {
			endLease(cause)
		}
	}
}

// WhileLeased returns a context with the values and the deadline of ctx, which is a handler's context or derived from one. Before
// the deadline, the new context ends only when the job may run elsewhere: when the lease is lost, or the drain of Run is over. A job's
// NotAfter is a cancel, and does not count as a deadline here.
func WhileLeased(ctx context.Context) (context.Context, context.CancelFunc) {
	scope, end := context.WithCancelCause(context.WithoutCancel(ctx))
	detach := func() bool { return false }
	if leased, ok := ctx.Value(leasedKey{}).(context.Context); ok {
		detach = context.AfterFunc(leased, func() { end(context.Cause(leased)) })
	}
	stopTimer := func() {}
	if deadline, ok := deadlineWithoutNotAfter(ctx); ok {
		scope, stopTimer = context.WithDeadline(scope, deadline)
	}
	return scope, func() {
		detach()
		stopTimer()
		end(nil)
	}
}

// IsStopping reports whether the Run of a handler has been stopping for a tenth of its DrainTimeout. A workflow then begins no
// further step.
func IsStopping(ctx context.Context) bool {
	h, ok := ctx.Value(runningKey{}).(*runningHandler)
	return ok && h.pool.isStopping.Load()
}

// StandAside frees the calling handler's place among the Workers, so that another handler can run while the caller waits for
// something that other jobs must do. resume takes a place again: it blocks until one is free, or until ctx ends.
func StandAside(ctx context.Context) (resume func()) {
	h, ok := ctx.Value(runningKey{}).(*runningHandler)
	if !ok || !h.standAside() {
		return func() {}
	}
	return func() { h.resume(ctx) }
}

// SetExitError sets the result of a handler whose goroutine is ending by runtime.Goexit, as if the handler had returned err. Call
// it on that goroutine.
func SetExitError(ctx context.Context, err error) {
	if exitError, ok := ctx.Value(exitKey{}).(*error); ok {
		*exitError = err
	}
}

// NoteDeathLogged tells the queue that a handler has logged the death of its job, so that the queue does not log it again. Call it on the
// handler's goroutine.
func NoteDeathLogged(ctx context.Context) {
	if isLogged, ok := ctx.Value(loggedKey{}).(*bool); ok {
		*isLogged = true
	}
}

type forQueueKey struct{}

// ForQueue returns a context which tells a cluster's Admin that the topic of a call belongs to a queue, so that the Admin leaves
// the topic's segment.ms alone.
func ForQueue(ctx context.Context) context.Context {
	return context.WithValue(ctx, forQueueKey{}, true)
}

// IsForQueue reports whether ctx stems from ForQueue.
func IsForQueue(ctx context.Context) bool { return ctx.Value(forQueueKey{}) != nil }
