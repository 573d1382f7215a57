package stall

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestNewestWaitFailsOnceAllWorkersHaveWaited(t *testing.T) {
	var d Detector[int, string]
	began := time.Now()
	check := func(after time.Duration, workers int, want string) {
		t.Helper()
		newest, isStalled := d.Check(began.Add(after), workers, func(_ int, wait string) bool { return wait != "over" })
		if !isStalled {
			newest = ""
		}
		kit.Eq(t, "wait that fails", newest, want)
	}

	d.Add(1, "a", began)
	d.Add(1, "b", began) // on another goroutine of the same handler
	d.Add(2, "over", began)
	check(Patience, 2, "")
	d.Add(2, "c", began.Add(time.Second))
	check(Patience, 2, "")
	d.NoteFreeWorker(began.Add(2 * time.Second))
	check(Patience+time.Second, 2, "")
	check(2*Patience, 3, "")
	check(2*Patience, 2, "c")

	d.Add(2, "d", began.Add(2*Patience))
	check(2*Patience, 2, "d")
	d.Add(2, "e", began.Add(time.Hour))
	check(time.Hour, 2, "")
}
