package replica

import (
	"context"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// A store says nothing about a transfer until the transfer has ended. So the timeout of a transfer, and the number of transfers
// that run together, are derived from the rate of earlier ones. Rates are in bytes a second.
const (
	firstRate = 64 << 10 // until a transfer has shown more
	leastRate = 1 << 10
	mostRate  = 1 << 30

	// largeObject is the size from which the rate matters more than the latency.
	largeObject = 64 << 10
	// linkWindow is how much of the link's time the transfers that run together may need. Sharing a slow link would only make each
	// of them late.
	linkWindow = 10 * time.Second
)

// link is one direction of the connection to the object store. It is safe for concurrent use.
type link struct {
	mu struct {
		sync.Mutex
		rate     float64 // 0: firstRate
		underWay int64   // bytes
		changed  chans.Change
	}
}

// estimatedRate returns the measured rate, or firstRate before the first measurement. The caller holds mu.
func (l *link) estimatedRate() float64 {
	if l.mu.rate == 0 {
		return firstRate
	}
	return l.mu.rate
}

// carries returns how many bytes the link is expected to transfer in the time d.
func (l *link) carries(d time.Duration) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int64(l.estimatedRate() * d.Seconds())
}

// allowance returns the time that a request gets for its bytes.
func (l *link) allowance(size int64) time.Duration {
	return 2 * time.Duration(size) * time.Second / time.Duration(l.carries(time.Second))
}

// admit waits until there is room for a transfer. Unless it fails, the caller calls leave.
func (l *link) admit(ctx context.Context, size int64) error {
	for {
		l.mu.Lock()
		hasRoom := l.mu.underWay == 0 || float64(l.mu.underWay+size) <= l.estimatedRate()*linkWindow.Seconds()
		if hasRoom {
			l.mu.underWay += size
		}
		changed := l.mu.changed.Next()
		l.mu.Unlock()
		if hasRoom {
			return nil
		}
		if err := chans.Await(ctx, changed); err != nil {
			return err
		}
	}
}

func (l *link) leave(size int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.underWay -= size
	l.mu.changed.Broadcast()
}

// noteTransfer learns from a request that has succeeded. A small one can only show that the link is faster.
func (l *link) noteTransfer(size int, took time.Duration) {
	rate := float64(size) / max(took, time.Microsecond).Seconds()
	l.mu.Lock()
	defer l.mu.Unlock()
	if size >= largeObject || rate > l.estimatedRate() {
		l.mu.rate = min(max(rate, leastRate), mostRate)
	}
}

// noteTimeout lowers the estimated rate after a transfer has timed out, so that the next one gets at least four times as long. It
// reports false if the rate has reached leastRate, since no working link is that slow.
func (l *link) noteTimeout(size int64, timeout time.Duration) bool {
	rate := min(float64(size)/timeout.Seconds()/2, firstRate)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.rate = max(min(rate, l.estimatedRate()), leastRate)
	return rate > leastRate
}
