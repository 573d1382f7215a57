package client

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A handler's context leads to its lease and its Run. It passes through the application's interceptors and handlers, which know
// nothing of either.

type leaseKey struct{}
type runningKey struct{}
type exitKey struct{}
type leasedKey struct{}

// HandlerContext is that context. It is a field of a lease, so that a job costs no further allocation. Only QueueRun sets it.
type HandlerContext struct {
	context.Context
	lease   any // its type is the driver's; see LeaseOf
	running runningHandler

	exitError error // see SetExitError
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
	}
	return c.Context.Value(key)
}

// WithLease returns a context for a call that a handler in another process makes.
func WithLease[Lease any](ctx context.Context, lease Lease) context.Context {
	return context.WithValue(ctx, leaseKey{}, lease)
}

// LeaseOf returns the lease of the handler whose context ctx stems from, if that has this type.
func LeaseOf[Lease any](ctx context.Context) (lease Lease, ok bool) {
	lease, ok = ctx.Value(leaseKey{}).(Lease)
	return lease, ok
}

// WithInterrupt is context.WithCancelCause for the parent of handlers' contexts. The cause kafka.ErrJobCancelled leaves the handler its
// lease, so it does not end the contexts of WhileLeased. Any other cause does, also if it comes later.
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

// WhileLeased returns a context with the values and the deadline of a handler's, or of one that is derived from that. Before the
// deadline, it ends only when the job may run elsewhere: when the lease is lost, or the drain of Run is over.
func WhileLeased(ctx context.Context) (context.Context, context.CancelFunc) {
	scope, end := context.WithCancelCause(context.WithoutCancel(ctx))
	detach := func() bool { return false }
	if leased, ok := ctx.Value(leasedKey{}).(context.Context); ok {
		detach = context.AfterFunc(leased, func() { end(context.Cause(leased)) })
	}
	stopTimer := func() {}
	if deadline, ok := ctx.Deadline(); ok {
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

// StandAside lets another handler run in the place of this one, which has to wait for something that other jobs bring about.
// resume ends that. It waits until no more than Workers handlers run, or until ctx ends.
func StandAside(ctx context.Context) (resume func()) {
	h, ok := ctx.Value(runningKey{}).(*runningHandler)
	if !ok || !h.standAside() {
		return func() {}
	}
	return func() { h.resume(ctx) }
}

// SetExitError says what a handler would have returned whose goroutine is ending by runtime.Goexit. Call it on that goroutine.
func SetExitError(ctx context.Context, err error) {
	if exitError, ok := ctx.Value(exitKey{}).(*error); ok {
		*exitError = err
	}
}

type forQueueKey struct{}

// ForQueue returns a context which tells a cluster's Admin that the topic of a call is a queue's, and so keeps the age of its segments.
func ForQueue(ctx context.Context) context.Context {
	return context.WithValue(ctx, forQueueKey{}, true)
}

// IsForQueue reports whether ctx stems from ForQueue.
func IsForQueue(ctx context.Context) bool { return ctx.Value(forQueueKey{}) != nil }
