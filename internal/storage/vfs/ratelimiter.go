package vfs

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// RateLimiter limits the I/O rate of background work, such as compaction. It is for one goroutine.
type RateLimiter struct {
	Rate  int64     // bytes a second; 0: no limit
	ready time.Time // when the bytes admitted so far are within the rate
}

// maxBurst is how far work may run ahead of the rate. Timers are not more precise than this.
const maxBurst = 20 * time.Millisecond

// Wait accounts for n bytes, and sleeps if they exceed the rate. It returns kafka.ErrClosed if ctx ends meanwhile.
func (l *RateLimiter) Wait(ctx context.Context, n int) error {
	if l.Rate <= 0 {
		return nil
	}
	cost := time.Duration(float64(n) / float64(l.Rate) * float64(time.Second))
	now := time.Now()
	if l.ready.Before(now) {
		l.ready = now
	}
	l.ready = l.ready.Add(cost)
	ahead := l.ready.Sub(now)
	if ahead < maxBurst {
		return nil
	}
	t := time.NewTimer(ahead)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return kafka.ErrClosed
	}
}
