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

	// Unlimited is the highest limit.
	Unlimited = 1 << 30

	// At 128 kbit/s, these sizes take 4 seconds, 2 seconds and half a second.
	cautiousBytes = 64 << 10
	restartBytes  = 32 << 10
	leastBytes    = 8 << 10

	// growth limits what a quick transfer proves, as a multiple of its size. Many links let a short burst through at full speed.
	growth = 4
)

// Gauge learns how many bytes cross a link in Target. The zero value sets no limit until a transfer has been slow or has timed out.
// It is safe for concurrent use.
type Gauge struct {
	mu struct {
		sync.Mutex
		limit  int // 0: Unlimited
		isSlow bool
	}
}

// Cautious returns a gauge whose first limit suits a slow link. On a fast link it grows fourfold with each transfer.
func Cautious() *Gauge {
	g := new(Gauge)
	g.mu.limit = cautiousBytes
	return g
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

// ExtraTime returns the time that a transfer needs beyond its usual timeout. It is 0 unless the gauge IsSlow, and the transfer has
// over twice its limit.
func (g *Gauge) ExtraTime(bytes int) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	limit := cmp.Or(g.mu.limit, Unlimited)
	if !g.mu.isSlow || bytes/2 <= limit {
		return 0
	}
	return Target * time.Duration(bytes) / time.Duration(limit)
}

// Completed learns from a transfer that has succeeded.
func (g *Gauge) Completed(bytes int, took time.Duration) {
	// The time of a small transfer is latency, which says nothing about the bandwidth.
	if bytes < leastBytes/2 {
		return
	}
	factor := min(Target.Seconds()/took.Seconds(), growth)
	fitting := int(min(factor*float64(bytes), Unlimited))

	g.mu.Lock()
	defer g.mu.Unlock()
	limit := cmp.Or(g.mu.limit, Unlimited)
	switch {
	case took > 2*Target, fitting > limit:
		g.mu.limit = max(fitting, leastBytes)
		g.mu.isSlow = factor < growth
	case took > Target:
		g.mu.isSlow = true
	}
}

// TimedOut learns that a transfer has not ended in time. The limit falls at once to what a slow link carries, because each further
// timeout would cost many seconds, and growing again costs a few round trips.
func (g *Gauge) TimedOut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	half := cmp.Or(g.mu.limit, Unlimited) / 2
	g.mu.limit = max(min(half, restartBytes), leastBytes)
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
