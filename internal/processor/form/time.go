package form

import (
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Two times that no clock shows.
const (
	None  int64 = math.MinInt64 // earlier than any
	Never int64 = math.MaxInt64 // later than any
)

// Farthest bounds the application's times. It is a million years, and keeps sums and differences from overflowing.
const Farthest = 1 << 55

// Millis returns the stored form of a time, rounded down.
func Millis(t time.Time) int64 { return min(max(kafka.Millis(t), -Farthest), Farthest) }

// MillisUp is Millis, but rounds up.
func MillisUp(t time.Time) int64 { return min(max(kafka.MillisUp(t), -Farthest), Farthest) }

// Time undoes Millis. The result is in UTC.
func Time(millis int64) time.Time { return time.UnixMilli(millis).UTC() }

// FormatTime returns a time's text for messages and headers.
func FormatTime(millis int64) string { return Time(millis).Format(time.RFC3339Nano) }
