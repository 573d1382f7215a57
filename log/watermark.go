package log

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/sabotage"
)

// awaited tracks the records whose producers wait for a sync, from their append until they are durable.
type awaited struct {
	first atomic.Int64 // the lowest offset in ranges, or noneAwaited
	mu    struct {
		sync.Mutex
		ranges []Range // ascending, and not adjacent
	}
}

// noneAwaited is the value of awaited.first while no producer waits.
const noneAwaited = math.MaxInt64

// add notes the offsets [from, to). Call it before they are published, so that no reader sees them early and no sync has covered them.
func (a *awaited) add(from, to int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	n := len(a.mu.ranges)
	if n > 0 && a.mu.ranges[n-1].To == from {
		a.mu.ranges[n-1].To = to
		return
	}
	a.mu.ranges = append(a.mu.ranges, Range{from, to})
	if n == 0 {
		a.first.Store(from)
	}
}

// release forgets the offsets below end, which have become durable.
func (a *awaited) release(end int64) {
	if a.first.Load() >= end {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.ranges = slices.DeleteFunc(a.mu.ranges, func(r Range) bool { return r.To <= end })
	if len(a.mu.ranges) == 0 {
		a.first.Store(noneAwaited)
		return
	}
	oldest := &a.mu.ranges[0]
	oldest.From = max(oldest.From, end)
	a.first.Store(oldest.From)
}

// HighWatermark is the offset of the first record whose producer still waits for a sync (see AppendOptions.Awaited), or the log end
// offset. It never goes back, and is not below the durable end. The log does not store it, so after Open it is the log end.
func (l *Log) HighWatermark() int64 {
	// The order matters: a batch is added to awaited before it is published.
	end := l.end.Load()
	if sabotage.On(sabotage.VisibleBeforeSync) {
		return end
	}
	return min(end, l.awaited.first.Load())
}
