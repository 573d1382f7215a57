package client

import (
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// RetryBackoff is the backoff of Process, of a producer and of a consumer's heartbeats (retry.backoff.ms,
// retry.backoff.max.ms).
var RetryBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: time.Second}

// JobBackoff says how long a queue's record waits after a failed attempt.
type JobBackoff struct {
	Custom func(attempt int) time.Duration // QueueConfig.Backoff; nil: the default
	Logger *slog.Logger
	Queue  string // the name for the logger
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
	delay := kafka.Backoff{First: time.Second, Longest: time.Hour, Factor: 3}.After(attempt)
	return time.Duration(float64(delay) * (0.8 + 0.4*rand.Float64()))
}
