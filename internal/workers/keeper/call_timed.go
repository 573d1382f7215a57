package keeper

import (
	"context"
	"time"
)

// timed is embedded in a call that reads only as much of the backlog as its caller has time for; see query.Reader.CatchUp. The
// transport passes on only the end of a context, and by then it is too late for an estimate.
type timed struct {
	timeLeft *time.Duration // nil: the caller has no deadline
}

func (t *timed) arguments(c *codec) { optional(c, &t.timeLeft, number) }

func (t *timed) timing() *timed { return t }

// timedCall is a call that embeds timed.
type timedCall interface{ timing() *timed }

// noteTimeLeft puts the deadline of the caller's context into a timed call.
func noteTimeLeft(ctx context.Context, request call) {
	deadline, hasDeadline := ctx.Deadline()
	if t, ok := request.(timedCall); ok && hasDeadline {
		t.timing().timeLeft = new(time.Until(deadline))
	}
}

// withTimeLeft gives the keeper's context the deadline of a timed call.
func withTimeLeft(ctx context.Context, request call) (context.Context, context.CancelFunc) {
	if t, ok := request.(timedCall); ok && t.timing().timeLeft != nil {
		return context.WithTimeout(ctx, *t.timing().timeLeft)
	}
	return ctx, func() {}
}
