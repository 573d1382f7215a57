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

// Delay returns the delay after an attempt, the first of which is 1. It is not negative. If Custom panics or overflows, the default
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
	delay = b.Custom(attempt)
	if hasOverflowed := delay <= 0 && attempt >= firstOverflow && b.Custom(1) > 0; hasOverflowed {
		return defaultJobDelay(attempt)
	}
	return max(delay, 0)
}

// firstOverflow is about the first attempt at which a backoff that grows by a factor can overflow. Capping the result does not keep it
// from becoming zero or negative then, and the job would use up its other attempts at once.
const firstOverflow = 15

// ownDelayRetries is how many retries keep a delay of stream.RetryAfter that is shorter than the backoff. A service that asks all its
// callers back in a minute would otherwise use up their attempts within minutes.
const ownDelayRetries = 5

// AtLeast returns the delay after an attempt for which a handler has asked for a delay of its own.
func (b *JobBackoff) AtLeast(own time.Duration, attempt int) time.Duration {
	if attempt <= ownDelayRetries {
		return own
	}
	return max(own, b.Delay(attempt))
}

// defaultJobDelay is 1 s, tripling up to 1 h. A jitter of 20 % spreads the retries of records that failed together.
func defaultJobDelay(attempt int) time.Duration {
	delay := kafka.Backoff{First: time.Second, Longest: time.Hour, Factor: 3}.After(attempt)
	return time.Duration(float64(delay) * (0.8 + 0.4*rand.Float64()))
}
