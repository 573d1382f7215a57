package streamtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// Go runs fn, such as a consumer's loop, on a new goroutine. stop ends fn's context and waits for fn to return. It is also called when
// the test finishes, before an engine that was opened earlier is closed. An error from fn fails the test, except ErrClosed, which a crash
// causes, and context.Canceled after stop or the end of t.Context.
//
// Go returns at once. The next Produce or ProduceRecords to each topic first lets fn run until it blocks or sleeps, for up to about a
// second of real time. So a consumer with the default Reset gets those records. If a group joins later and the test fails, the output says
// so.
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

// retryUntilNil calls try until it returns nil. It gives up, with the last error, at ErrClosed or after waitLimit. In
// a test that has failed it does so much earlier, because what it waits for may have ended.
func retryUntilNil(t testing.TB, try func(ctx context.Context) error) error {
	began := time.Now()
	for {
		ctx, cancel := limitedContext()
		err := try(ctx)
		cancel()
		waited := time.Since(began)
		if err == nil || errors.Is(err, stream.ErrClosed) {
			return err
		}
		if waited >= waitLimit() || (t.Failed() && waited >= waitLimit()/60) {
			return fmt.Errorf("after %v: %w", waited.Round(time.Millisecond), err)
		}
		time.Sleep(min(max(waited/16, time.Millisecond), waitLimit()-waited))
	}
}
