//go:build !darwin && !linux

package vfs

import "time"

// Asleep returns how much time Go's monotonic clock has missed while the machine slept. Go reads the interrupt time on
// Windows and CLOCK_MONOTONIC on OpenBSD, which both include sleep. The other BSDs have no clock that counts more than
// the CLOCK_MONOTONIC that Go reads.
func Asleep() time.Duration { return 0 }
