package ops

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// A producer's DeliveryTimeout includes the time in its buffer. So a command, whose input is always ready, may give it only what the
// link to a cluster carries soon. Unlike the limit of a gauge, such a backlog spans many requests.
const (
	backlogTime = 15 * time.Second
	// leastBacklog takes about backlogTime at 128 kbit/s.
	leastBacklog = 256 << 10
	// backlogGrowth limits what a quick start proves, since many links let a short burst through at full speed.
	backlogGrowth = 4
)

// BacklogAfter returns how many bytes may wait for a cluster, after it has acknowledged so many in so much time.
func BacklogAfter(bytes int64, took time.Duration) int64 {
	factor := min(backlogTime.Seconds()/took.Seconds(), backlogGrowth)
	return max(int64(factor*float64(bytes)), leastBacklog)
}

// backlog keeps one sender within BacklogAfter. A nil backlog sets no limit.
type backlog struct {
	began      time.Time
	batchBytes int64 // this much may always wait, so that a batch can fill
	sent       int64
	allowed    int64 // sent may reach this without another look at acknowledged

	// Each record writes to both halves, from different goroutines. The padding keeps them in separate cache lines.
	_            [64]byte
	acknowledged atomic.Int64
	shrunk       chan struct{}
}

// leastFraming is the least that a record takes in a batch beside its value, in bytes.
const leastFraming = 7

func newBacklog(batchBytes int) *backlog {
	return &backlog{began: time.Now(), batchBytes: int64(batchBytes), shrunk: make(chan struct{}, 1)}
}

// add waits until there is room or ctx ends, and counts a record.
func (b *backlog) add(ctx context.Context, valueBytes int) {
	if b == nil {
		return
	}
	for b.isFull() && ctx.Err() == nil {
		_ = chans.Await(ctx, b.shrunk) // the loop checks ctx
	}
	b.sent += int64(valueBytes + leastFraming)
}

func (b *backlog) isFull() bool {
	if b.sent > b.allowed {
		done := b.acknowledged.Load()
		b.allowed = done + max(BacklogAfter(done, time.Since(b.began)), b.batchBytes)
	}
	return b.sent > b.allowed
}

// remove counts an acknowledged record. It may be called from any goroutine.
func (b *backlog) remove(valueBytes int) {
	if b != nil {
		b.acknowledged.Add(int64(valueBytes + leastFraming))
		chans.Signal(b.shrunk)
	}
}
