// Package gauge sizes transfers, such as requests and transactions, so that they end within their timeouts on a link of any speed.
package gauge

import (
	"cmp"
	"sync"
	"time"
)

const (
	// Target is how long a transfer should take. It leaves a margin to the shortest timeouts, which are 10 seconds, and is long
	// enough that the round trip between two transfers costs little.
	Target = 3 * time.Second
	// tolerated is how long a transfer may take before the limit shrinks.
	tolerated = 2 * Target

	// Least is the lowest limit, and Unlimited the highest.
	Least     = 8 << 10
	Unlimited = 1 << 30

	// At 128 kbit/s, these sizes take 4 seconds and 2 seconds.
	cautiousBytes = 64 << 10
	restartBytes  = 32 << 10

	// growth limits what a quick transfer proves, as a multiple of its size. Many links let a short burst through at full speed.
	growth = 4

	// slowFor is how long after a slow transfer the large ones get extra time.
	slowFor = 2 * time.Minute
)

// Gauge learns how many bytes cross a link in Target. The zero value sets no limit until a transfer has been slow or has timed out.
// It is safe for concurrent use.
type Gauge struct {
	mu struct {
		sync.Mutex
		limit  int // 0: Unlimited
		isSlow bool
		slowAt time.Time // of the last transfer that was slow or timed out
	}
}

// Cautious returns a gauge whose first limit suits a slow link. On a fast link it grows fourfold with each transfer.
func Cautious() *Gauge {
	g := new(Gauge)
	g.StartAt(cautiousBytes)
	return g
}

// StartAt sets a limit for a link of unknown speed.
func (g *Gauge) StartAt(bytes int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.limit = bytes
}

// Limit returns the most bytes that the next transfer should have. Something larger that cannot be divided should go alone.
func (g *Gauge) Limit() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return cmp.Or(g.mu.limit, Unlimited)
}

// IsSlow reports whether Limit comes from a slow transfer or a timeout. Otherwise the link may carry much more.
func (g *Gauge) IsSlow() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.isSlow
}

// ExtraTime returns the time that a transfer needs beyond its usual timeout. It is 0 unless the transfer has over twice the limit, and
// the link has been slow lately.
func (g *Gauge) ExtraTime(bytes int) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	limit := cmp.Or(g.mu.limit, Unlimited)
	if bytes/2 <= limit || (!g.mu.isSlow && time.Since(g.mu.slowAt) > slowFor) {
		return 0
	}
	return tolerated * time.Duration(bytes) / time.Duration(limit)
}

// Completed learns from a transfer that has succeeded.
func (g *Gauge) Completed(bytes int, took time.Duration) {
	// The time of a small transfer is latency, which says nothing about the bandwidth.
	if bytes < Least/2 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	factor := min(Target.Seconds()/took.Seconds(), growth)
	if factor < growth {
		g.mu.slowAt = time.Now()
	}
	fitting := int(min(factor*float64(bytes), Unlimited))
	limit := cmp.Or(g.mu.limit, Unlimited)
	switch {
	case took > tolerated, fitting > limit:
		g.mu.limit = max(fitting, Least)
		g.mu.isSlow = factor < growth
	case took > Target:
		g.mu.isSlow = true
	}
}

// Measured sets the limit from the time that some bytes have taken on the link itself, without any latency.
func (g *Gauge) Measured(bytes int, took time.Duration) {
	fitting := float64(bytes) * Target.Seconds() / max(took, 0).Seconds()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.limit = max(int(min(fitting, Unlimited)), Least)
	g.mu.isSlow = g.mu.limit < Unlimited
}

// TimedOut learns that a transfer has not ended in time. The limit falls at once to what a slow link carries, because each further
// timeout would cost many seconds, and growing again costs a few round trips.
func (g *Gauge) TimedOut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	half := cmp.Or(g.mu.limit, Unlimited) / 2
	g.mu.limit = max(min(half, restartBytes), Least)
	g.mu.slowAt = time.Now()
	g.mu.isSlow = true
}

// Ended learns from a transaction. A broker reports the timeout of a transaction by various errors, so every failure that comes later
// than Target counts as one.
func (g *Gauge) Ended(bytes int, took time.Duration, err error) {
	switch {
	case err == nil:
		g.Completed(bytes, took)
	case took > Target:
		g.TimedOut()
	}
}
