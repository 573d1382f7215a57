package broker

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
)

// A repair that fails, or does not last, is repeated after a pause that doubles from 100 ms to 10 s.
//
// Without a pause, tests in virtual time hang. So this file's name sorts before theirs, and a failure panics to end
// the run.
func TestRepairBacksOff(t *testing.T) {
	pauses := []time.Duration{0, 100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000}
	for _, how := range []string{"fails", "is requested while it runs", "does not last"} {
		synctest.Test(t, func(t *testing.T) {
			w := wheel.New(wheel.Options{})
			started, result := make(chan time.Time), make(chan error)
			h := newRetrier(w, func() error {
				started <- time.Now()
				return <-result
			})
			last := time.Now()
			h.request()
			for i, ms := range pauses {
				now := <-started
				if got, want := now.Sub(last), ms*time.Millisecond; got < want || got > want+10*time.Millisecond {
					panic(fmt.Sprintf("a repair that %s: the pause before attempt %d is %v, want %v", how, i+1, got, want))
				}
				last = now
				switch {
				case i == len(pauses)-1:
					result <- nil
				case how == "fails":
					result <- errors.New("still broken")
				case how == "does not last":
					result <- nil
					synctest.Wait()
					h.request()
				default:
					h.request()
					result <- nil
				}
			}
			w.Close() // not deferred: it would wait for the running repair and hide the panic
		})
	}
}
