package rules

import "math"

// Rate is how many jobs of a key may start in a second; 0: no limit. They start in windows, each of which begins with a start.
type Rate float64

const (
	// Timers and rounds are late by a millisecond or two, so windows that are shorter than this would lose much of the rate.
	windowsPerSecond = 20
	maxBurst         = 1000
	maxWindowMillis  = 1 << 42
)

// Burst returns how many jobs may start in one window.
func (r Rate) Burst() int32 {
	return int32(min(math.Ceil(float64(r)/windowsPerSecond), maxBurst))
}

// Window returns the length of a window in ms, or 0 without a limit.
func (r Rate) Window() int64 {
	if r <= 0 {
		return 0
	}
	return int64(min(max(math.Ceil(float64(r.Burst())*1000/float64(r)), 1), maxWindowMillis))
}

// Slots returns how many slots a key has, or 0 if its jobs need none. With a rate but no PerKey, the slots serve to keep all jobs of a
// key held except the next burst.
func Slots(perKey int32, rate Rate) int32 {
	if perKey > 0 || rate <= 0 {
		return perKey
	}
	return max(rate.Burst(), 1)
}
