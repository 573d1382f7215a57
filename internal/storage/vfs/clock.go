//go:build darwin || linux

package vfs

import (
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// Asleep returns how much time Go's monotonic clock has missed while the machine slept, or 0 if that is unknown. Only
// the difference of two results has a meaning. It is not exactly 0 without sleep, because two clocks are read in turn.
func Asleep() time.Duration {
	asleep := time.Duration(math.MinInt64)
	for range 3 { // a pause between the two readings lowers the result
		var all, awake unix.Timespec
		if unix.ClockGettime(clockWithSleep, &all) != nil || unix.ClockGettime(clockAwake, &awake) != nil {
			return 0
		}
		asleep = max(asleep, time.Duration(all.Nano()-awake.Nano()))
	}
	return asleep
}
