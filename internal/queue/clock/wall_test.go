package clock

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A wall clock that falls back makes no timer late. One that gains does, and ends the watch.
func TestWallWatchReportsAGainOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var skew, gains atomic.Int64
		c := New(nil, func() int64 { return time.Now().UnixMilli() + skew.Load() }, nil)
		var w WallWatch
		w.Init(c, func() { gains.Add(1) })
		w.Start(c.Now())

		for _, step := range []struct{ skew, gains int64 }{{-60_000, 0}, {wallTolerance, 0}, {60_000, 1}, {120_000, 1}} {
			skew.Store(step.skew)
			kit.Advance(2 * wallCheckInterval)
			kit.Eq(t, "gains", gains.Load(), step.gains)
		}
	})
}
