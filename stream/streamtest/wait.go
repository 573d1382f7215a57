package streamtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// Go runs fn, such as a consumer's loop, on a new goroutine. stop ends fn's context and waits for fn to return. It is also called when
// the test finishes, before an engine that was opened earlier is closed. An error from fn fails the test, with two exceptions: ErrClosed,
// which a crash causes, and context.Canceled after stop or the end of t.Context.
//
// Go returns at once. The next Produce or ProduceRecords to each topic first lets fn run until it blocks or sleeps, for up to about a
// second of real time. So a consumer that starts at the log end gets those records. If such a group joins later and the test fails, the
// output says so.
func Go(t testing.TB, fn func(ctx context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	test, done := t.Context(), make(chan struct{})
	removeService := addService(t)
	go func() {
		defer close(done)
		if trial, ok := t.(interface{ program() *program }); ok {
			defer trial.program().recoverPanic()
		}
		err := fn(ctx)
		if err != nil && !errors.Is(err, stream.ErrClosed) && !errors.Is(err, cmp.Or(ctx.Err(), test.Err())) {
			t.Errorf("streamtest: the function of Go has failed: %v", err)
		}
	}()
	stop = func() {
		t.Helper()
		cancel()
		removeService()
		select {
		case <-done:
		case <-time.After(waitLimit()):
			t.Fatalf("streamtest: the function of Go has not returned %v after its context ended", waitLimit())
		}
	}
	t.Cleanup(stop)
	return stop
}

// inVirtualTime reports whether the caller is in a synctest bubble, whose clock has no monotonic reading. Only
// this package finds that out, because a test may call New, Kafka and the helpers in a bubble of its own. The engine is
// told through Injection.VirtualTime.
func inVirtualTime() bool {
	now := time.Now()
	return now == now.Round(0)
}

// waitLimit is how long a helper waits.
func waitLimit() time.Duration {
	if inVirtualTime() {
		return 24 * time.Hour
	}
	return time.Minute
}

// limitedContext ends after waitLimit. It is not the test's context, so helpers also work in a cleanup.
func limitedContext() (context.Context, func()) {
	return context.WithTimeout(context.Background(), waitLimit())
}

// ownLimits has the limit of each test that has called SetWaitLimit, by the test's name.
var ownLimits sync.Map

// SetWaitLimit sets how long WaitCaughtUp, WaitRecords, Hook.Wait, Rebalance and Evict wait before they fail the test. It applies to t
// and its subtests, and counts in virtual time where that applies. The default is one minute, or 24 hours of virtual time.
//
// A Kafka client keeps polling while a test waits, so 24 virtual hours can take minutes. Set a limit such as 5 minutes there.
func SetWaitLimit(t testing.TB, limit time.Duration) {
	t.Helper()
	if limit <= 0 {
		t.Fatalf("streamtest: the wait limit is %v, and must be above 0", limit)
	}
	earlier, hadLimit := ownLimits.Swap(t.Name(), limit) // the test inside a bubble has the name of the one outside
	t.Cleanup(func() {
		if hadLimit {
			ownLimits.Store(t.Name(), earlier)
		} else {
			ownLimits.Delete(t.Name())
		}
	})
}

// waitLimitOf returns the limit that SetWaitLimit has set for t or the nearest test above it, or else waitLimit.
func waitLimitOf(t testing.TB) time.Duration {
	for name := t.Name(); name != "." && name != "/"; name = path.Dir(name) {
		if limit, ok := ownLimits.Load(name); ok {
			return limit.(time.Duration)
		}
	}
	return waitLimit()
}

// retryUntilNil calls try until it returns nil. It gives up, with the last error, at ErrClosed or after the test's wait limit. In
// a test that has failed it does so much earlier, because what it waits for may have ended.
//
// If the wait is long in real time, it says once that it waits for what, with the last error and the result of clues, which may be nil.
func retryUntilNil(t testing.TB, what string, clues func() string, try func(ctx context.Context) error) error {
	t.Helper()
	began, limit := time.Now(), waitLimitOf(t)
	var notice longWait
	for {
		ctx, cancel := limitedContext()
		err := try(ctx)
		cancel()
		waited := time.Since(began)
		if err == nil || errors.Is(err, stream.ErrClosed) {
			return err
		}
		if waited >= limit || (t.Failed() && waited >= limit/60) {
			return fmt.Errorf("after %v: %w", waited.Round(time.Millisecond), err)
		}
		if notice.isDue(waited) {
			text := fmt.Sprintf("streamtest: %s has waited %v of %v for %s: %v", t.Name(), waited.Round(time.Second), limit, what, err)
			if clues != nil {
				text += clues()
			}
			fmt.Fprintln(os.Stderr, text) // without -v, the test's own log shows only at its end
		}
		time.Sleep(min(max(waited/16, time.Millisecond), limit-waited))
	}
}

// A wait is long after this much real time. A test in real time may wait for an automatic commit, which usually takes 5 s.
const (
	longRealWait    = 10 * time.Second
	longVirtualWait = 2 * time.Second
)

// longWait notices when a wait has become long.
type longWait struct {
	ticks   int
	began   time.Time // in real time
	hasTold bool
}

// isDue reports true once, when the wait has become long. waited is in the caller's time.
func (w *longWait) isDue(waited time.Duration) bool {
	if w.hasTold {
		return false
	}
	if !inVirtualTime() {
		w.hasTold = waited >= longRealWait
		return w.hasTold
	}
	select {
	case now := <-realTicks.C:
		w.ticks++
		if w.ticks <= 2 { // the first tick may have been due long ago
			w.began = now
		}
		w.hasTold = now.Sub(w.began) >= longVirtualWait
	default: // to wait for a tick would make short waits slow
	}
	return w.hasTold
}
