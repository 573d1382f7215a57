package client

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A queue cancels a job at its NotAfter. The handler's context has that time as its deadline, so that the services that the handler calls
// learn of it, and so that a worker in another process need not wait for the queue's word.

// notAfter is a job's deadline in a handler's context.
type notAfter struct {
	at     time.Time
	hidden time.Time // the later deadline that the context has had
}

// notAfterSlack is by how much the queue's cancel can come before the deadline, since the queue counts in milliseconds.
const notAfterSlack = 2 * time.Millisecond

// endAt gives the context a job's deadline, unless that is zero or the context ends before. The caller must call stop.
func (c *HandlerContext) endAt(at time.Time) (stop func()) {
	parent := c.Context
	limit, hasLimit := parent.Deadline()
	if at.IsZero() || (hasLimit && !at.Before(limit)) {
		return func() {}
	}
	c.notAfter = &notAfter{at: at, hidden: limit}

	// The queue's cancel for the deadline is not passed on, so that the context's error does not depend on which of the two comes first.
	cancellable, cancel := context.WithCancelCause(context.WithoutCancel(parent))
	detach := context.AfterFunc(parent, func() {
		if cause := context.Cause(parent); cause != kafka.ErrJobCancelled || time.Until(at) > notAfterSlack {
			cancel(cause)
		}
	})
	var stopTimer context.CancelFunc
	c.Context, stopTimer = context.WithDeadlineCause(cancellable, at, kafka.ErrJobCancelled)
	return func() {
		detach()
		stopTimer()
		cancel(nil)
	}
}

func (c *HandlerContext) isPastNotAfter() bool {
	return c.notAfter != nil && time.Until(c.notAfter.at) <= 0
}

// IsInterrupted reports whether a handler's context has ended for another reason than that the attempt has taken too long: the job is
// cancelled or past its NotAfter, its lease is lost, or the drain of Run is over.
func IsInterrupted(ctx context.Context) bool {
	scope, ok := ctx.Value(scopeKey{}).(*HandlerContext)
	return ctx.Err() == context.Canceled || (ok && scope.isPastNotAfter())
}

// deadlineWithoutNotAfter returns the deadline of a context that is derived from a handler's. If that is the job's NotAfter, it returns
// the end of the handler's time instead.
func deadlineWithoutNotAfter(ctx context.Context) (deadline time.Time, ok bool) {
	deadline, ok = ctx.Deadline()
	if scope, _ := ctx.Value(scopeKey{}).(*HandlerContext); scope != nil && scope.notAfter != nil && deadline.Equal(scope.notAfter.at) {
		return scope.notAfter.hidden, !scope.notAfter.hidden.IsZero()
	}
	return deadline, ok
}
