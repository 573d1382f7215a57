package streamtest

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

func (fs *faults) Expire(ctx context.Context) (_ context.Context, end func()) {
	return fs.expireIf(ctx, fs.TimesOut)
}

func (fs *faults) TimesOut(limit time.Duration) bool {
	return slices.ContainsFunc(fs.all(), func(f *fault) bool { return f.expires != nil && f.expires(limit) })
}

// expireIf returns a context whose deadline has passed if ctx has one and expires agrees, and otherwise ctx.
//
// end then lets virtual time reach the deadline of ctx, if the caller is the program's only goroutine. Another goroutine could block on a
// mutex that the caller holds, and the time would stand still for good. A timer can still start one; see tortureRun.inBubble.
func (fs *faults) expireIf(ctx context.Context, expires func(left time.Duration) bool) (_ context.Context, end func()) {
	deadline, ok := ctx.Deadline()
	if !ok || fs.keepsDeadlines.Load() || ctx.Err() != nil || !expires(time.Until(deadline)) {
		return ctx, func() {}
	}
	expired, cancel := context.WithDeadline(ctx, time.Time{})
	return expired, func() {
		cancel()
		if fs.skipsWaits.Load() || !isOnlyGoroutine() {
			fs.hasExpiredEarly.Store(true)
			return
		}
		fs.isWaiting.Store(true)
		defer fs.isWaiting.Store(false)
		chans.Sleep(ctx, time.Until(deadline)+time.Nanosecond) // ctx ends first
	}
}
