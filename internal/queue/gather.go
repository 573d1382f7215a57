package queue

import (
	"runtime"
	"sync/atomic"
	"time"
)

// gatherer lets the workers of the last round run, so that those with quick jobs are all in the next one. Otherwise the
// first to finish would start a sync for itself. Only the dispatcher calls await.
//
// For many workers it sleeps. A goroutine that yields keeps its processor from taking over the work of another, so it
// would give up while a quarter of the workers still wait there. But a sleep that ends by its timer can be a millisecond
// late, so after one it only yields for a number of rounds.
type gatherer struct {
	arrivals atomic.Int64  // requests so far
	expected atomic.Int64  // the number of arrivals at which complete gets a value
	complete chan struct{} // capacity 1

	penalty     int // rounds to yield for after the next sleep that is in vain
	yieldRounds int // that are left
}

const (
	manyWorkers = 8
	maxPenalty  = 256
	maxYields   = 100 // without an arrival
)

// arrive counts a request.
func (g *gatherer) arrive() {
	if n := g.arrivals.Add(1); n == g.expected.Load() {
		select {
		case g.complete <- struct{}{}:
		default:
		}
	}
}

// await ends when the arrivals have reached expected, which takes that many workers. limit is the time of two syncs, as in
// the journal: on a quick disk, the workers take longer to come back than one.
func (g *gatherer) await(expected int64, workers int, limit time.Duration) {
	if workers < manyWorkers || limit <= 0 || g.yieldRounds > 0 {
		g.yieldRounds = max(g.yieldRounds-1, 0)
		g.yield(expected, limit)
		return
	}
	if allCame := g.sleep(expected, limit); allCame {
		g.penalty /= 2
	} else {
		g.yieldRounds = g.penalty
		g.penalty = min(2*g.penalty+1, maxPenalty)
	}
}

func (g *gatherer) yield(expected int64, limit time.Duration) {
	began := time.Now()
	last := g.arrivals.Load()
	for idle := 0; last < expected && idle < maxYields && time.Since(began) <= limit; idle++ {
		runtime.Gosched()
		if n := g.arrivals.Load(); n != last {
			last = n
			idle = 0
		}
	}
}

func (g *gatherer) sleep(expected int64, limit time.Duration) (allCame bool) {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	g.expected.Store(expected)
	for g.arrivals.Load() < expected {
		select {
		case <-g.complete:
		case <-timer.C:
			return false
		}
	}
	return true
}
