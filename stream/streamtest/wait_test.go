package streamtest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A wait is announced once: in real time by its own duration, and in virtual time by the real time that it has taken.
func TestLongWaitIsDueOnce(t *testing.T) {
	var w longWait
	kit.Eq(t, "in real time", []bool{w.isDue(9 * time.Second), w.isDue(10 * time.Second), w.isDue(time.Minute)}, []bool{false, true, false})

	longAgo := time.Now().Add(-time.Hour)
	synctest.Test(t, func(t *testing.T) {
		var fresh longWait
		kit.Eq(t, "after a virtual hour", fresh.isDue(time.Hour), false)
		old := longWait{ticks: 2, began: longAgo}
		for !old.isDue(0) { // until the next real tick
		}
		kit.Eq(t, "a second time", old.isDue(0), false)
	})
}
