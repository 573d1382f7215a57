package client

import (
	"log/slog"
	"math"
	"math/rand/v2"
	"time"
)

// RetryDelay returns the backoff of Process and of a producer after a number of consecutive failures, from 1: 100 ms,
// doubling up to 1 s (retry.backoff.ms, retry.backoff.max.ms).
func RetryDelay(failures int) time.Duration {
	const first, longest = 100 * time.Millisecond, time.Second
	doublings := min(failures-1, 10) // more could overflow
	return min(first<<doublings, longest)
}

// JobBackoff says how long a queue's record waits after a failed attempt.
type JobBackoff struct {
	Custom func(attempt int) time.Duration // QueueConfig.Backoff; nil: the default
	Logger *slog.Logger
	Queue  string // the name for the log
}

// Delay returns the delay after an attempt, the first of which is 1. It is not negative. If Custom panics, the default
// applies.
func (b *JobBackoff) Delay(attempt int) (delay time.Duration) {
	if b.Custom == nil {
		return defaultJobDelay(attempt)
	}
	defer func() {
		if v := recover(); v != nil {
			b.Logger.Error("queue backoff panicked; using the default", "queue", b.Queue, "panic", v)
			delay = defaultJobDelay(attempt)
		}
	}()
	return max(b.Custom(attempt), 0)
}

// defaultJobDelay is 1 s, tripling up to 1 h. A jitter of 20 % spreads the retries of records that failed together.
func defaultJobDelay(attempt int) time.Duration {
	delay := min(float64(time.Second)*math.Pow(3, float64(attempt-1)), float64(time.Hour))
	return time.Duration(delay * (0.8 + 0.4*rand.Float64()))
}
