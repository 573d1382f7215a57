package kit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// Advance lets d of virtual time pass, and returns once the work that fell due is done. It panics outside the bubble of
// [synctest.Test].
func Advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// Await calls holds until it returns true. It is for what no event announces, such as the work of another process. If
// that takes longer than hang, it ends the test with what it has waited for.
func Await(t testing.TB, hang time.Duration, what string, holds func() bool) {
	t.Helper()
	const longestPause = 50 * time.Millisecond
	deadline := time.Now().Add(hang)
	for pause := 5 * time.Millisecond; !holds(); pause = min(2*pause, longestPause) {
		if time.Now().After(deadline) {
			t.Fatalf("still waiting after %v: %s", hang, what)
		}
		time.Sleep(pause)
	}
}

// Pause waits until d has passed or ctx has ended, and reports whether ctx is still live.
func Pause(ctx context.Context, d time.Duration) bool {
	if d <= 0 { // no timer that is due: see "Timers in virtual time" in docs/dev/testing.md
		return ctx.Err() == nil
	}
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Receive returns the next value of a channel. If that takes longer than hang, it ends the test with what it has waited
// for.
func Receive[T any](t testing.TB, hang time.Duration, what string, values <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-values:
	case <-time.After(hang):
		t.Fatalf("still waiting after %v: %s", hang, what)
	}
	return value
}

// Returns makes a call on another goroutine, and ends the test if that takes longer than hang.
func Returns(t testing.TB, hang time.Duration, what string, call func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		call()
	}()
	Receive(t, hang, what, done)
}
