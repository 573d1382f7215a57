package keeper

import (
	"context"
	"reflect"
	"time"
)

// timedCall wraps a call, and tells the keeper how long the caller waits for it. The transport passes on only the end of a context, and by
// then it is too late for an estimate.
type timedCall struct {
	timeLeft time.Duration
	call
}

// mayEstimate reports whether a call reads only as much of the backlog as its deadline allows; see query.Reader.CatchUp.
func mayEstimate(request call) bool {
	switch request.(type) {
	case *describeWithKindsCall, *paceCall, *explainCall, *pageCall, *countDeadCall:
		return true
	}
	return false
}

// withDeadline wraps a call in a timedCall if ctx has a deadline that matters to it.
func withDeadline(ctx context.Context, request call) call {
	if deadline, ok := ctx.Deadline(); ok && mayEstimate(request) {
		return &timedCall{time.Until(deadline), request}
	}
	return request
}

func (t *timedCall) older() call { return t.call }

func (t *timedCall) arguments(c *codec) {
	number(c, &t.timeLeft)
	var kind int
	if !c.isReading {
		kind = kindOf(t.call)
	}
	number(c, &kind)
	if c.isReading && 0 <= kind && kind < len(calls) {
		t.call = reflect.New(calls[kind]).Interface().(call)
	}
	c.require(mayEstimate(t.call))
	if !c.failed {
		t.call.arguments(c)
	}
}

func (t *timedCall) serve(ctx context.Context, in *incoming) error {
	ctx, cancel := context.WithTimeout(ctx, t.timeLeft)
	defer cancel()
	return in.serve(ctx, t.call)
}
