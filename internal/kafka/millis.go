package kafka

import (
	"math"
	"time"
)

// Millis returns t.UnixMilli, or the least or greatest int64 if that overflows, which happens 292 million years from 1970.
func Millis(t time.Time) int64 {
	switch s := t.Unix(); {
	case s > math.MaxInt64/1000:
		return math.MaxInt64
	case s < math.MinInt64/1000:
		return math.MinInt64
	default:
		return SaturatingAdd(s*1000, int64(t.Nanosecond()/1e6))
	}
}

// MillisUp is like Millis, but rounds up.
func MillisUp(t time.Time) int64 {
	if t.Nanosecond()%int(time.Millisecond) != 0 {
		return SaturatingAdd(Millis(t), 1)
	}
	return Millis(t)
}

// Elapsed returns the time between two timestamps in ms. Beyond 292 years it is the least or greatest time.Duration.
func Elapsed(from, to int64) time.Duration { return time.UnixMilli(to).Sub(time.UnixMilli(from)) }

// SaturatingAdd returns a+b, or the least or greatest value if that overflows.
func SaturatingAdd[T ~int64](a, b T) T {
	if b > 0 {
		return min(a, math.MaxInt64-b) + b
	}
	return max(a, math.MinInt64-b) + b
}
