package queue

import (
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/gather"
)

// gatherer lets the workers of the last round run, so that those with quick jobs are all in the next one. Otherwise the
// first to finish would start a sync for itself. Only the dispatcher calls await.
type gatherer struct {
	waiter   gather.Waiter
	arrivals atomic.Int64 // requests so far
	goal     atomic.Int64 // the number of arrivals at which the dispatcher is woken
}

// arrive counts a request.
func (g *gatherer) arrive() {
	if n := g.arrivals.Add(1); n == g.goal.Load() {
		g.waiter.Wake()
	}
}

// await waits for the next requests of a number of workers. before is the number of arrivals before they got their jobs.
func (g *gatherer) await(before int64, workers int, syncTime time.Duration) {
	g.goal.Store(before + int64(workers))
	arrived := func() int { return int(g.arrivals.Load() - before) }
	g.waiter.Wait(gather.Callers{
		Expected: workers, Arrived: arrived, SyncTime: syncTime,
		Pending:     func() bool { return arrived() < workers },
		MayStayAway: true, // a job can take any time
	})
}
