package client

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// graceTime is half of the 10 s that Docker allows between SIGTERM and SIGKILL. The client's own Close needs time too.
const graceTime = 5 * time.Second

var errGraceOver = fmt.Errorf("%w: the context had ended before Close, and the %v that such calls share have passed",
	kafka.ErrTimeout, graceTime)

// Grace is the time that a client gives to calls of Close whose context has already ended, as that of a deferred Close has after a
// signal. The calls share graceTime: it runs down while any of them runs. It grows back at the same rate while none does, so that a
// call long before the shutdown takes nothing from the shutdown. The zero value has all of its time. Its lock is a leaf.
type Grace struct {
	mu      sync.Mutex
	running int           // calls that use the time
	used    time.Duration // as of updated
	updated time.Time
}

type noGraceKey struct{}

// WithoutGrace returns a context with which Close gives up as soon as the context has ended. It is for Runnel's own calls, where
// the context is the limit that a caller has been promised.
func WithoutGrace(ctx context.Context) context.Context {
	return context.WithValue(ctx, noGraceKey{}, true)
}

// Extend returns ctx unless that has ended. Otherwise it returns a context with the same values, which lasts for the time that is
// left. Call done when Close returns.
func (g *Grace) Extend(ctx context.Context) (extended context.Context, done func()) {
	return g.extend(ctx, 1)
}

// ExtendForQueue is like Extend, but gives half of the time that is left. A slow handler would otherwise use up the time of the
// producers that close after its queue. Its job only runs again, while their records would be lost.
func (g *Grace) ExtendForQueue(ctx context.Context) (extended context.Context, done func()) {
	return g.extend(ctx, 2)
}

func (g *Grace) extend(ctx context.Context, divisor time.Duration) (context.Context, func()) {
	if ctx.Err() == nil || ctx.Value(noGraceKey{}) != nil {
		return ctx, func() {}
	}
	left := g.addRunning(1)
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), left/divisor, errGraceOver)
	return ctx, func() {
		cancel()
		g.addRunning(-1)
	}
}

// addRunning changes the number of running calls, and returns the time that is left.
func (g *Grace) addRunning(n int) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	passed := min(now.Sub(g.updated), graceTime)
	if g.running > 0 {
		g.used = min(g.used+passed, graceTime)
	} else {
		g.used = max(g.used-passed, 0)
	}
	g.updated = now
	g.running += n
	return graceTime - g.used
}
