package torture

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/torture/plan"
)

// traffic is what a run knows of the exchanges with its dependencies. Its times are by the clock.
//
// An exchange is a sign of work while it waits for its answer, and afterwards unless the instance has sent the same request before, as it
// does with a ping. Under TLS no two requests are equal. So exchanges only put off the end of a run, by a bounded time: see hasRested.
type traffic struct {
	hasConnected map[string]bool            // by dependency
	began        map[string][]time.Duration // for each exchange since the first input, by dependency
	waiting      int                        // exchanges that have no answer yet
	lastWork     time.Duration
	isDown       map[string]bool // by dependency: an outage goes on
	isEndless    bool            // the run has ended although exchanges went on
}

func newTraffic() *traffic {
	return &traffic{hasConnected: map[string]bool{}, began: map[string][]time.Duration{}, isDown: map[string]bool{}}
}

// isQuiet reports whether no exchange has been a sign of work for a time. mu is held.
func (r *run) isQuiet(span time.Duration) bool {
	return r.traffic.waiting == 0 && r.clock.now()-r.traffic.lastWork >= span
}

// hasRested reports whether the service has been at rest for a time. Exchanges put that off by at most maxDelay. mu is held.
func (r *run) hasRested(span, maxDelay time.Duration) bool {
	return r.rest() >= span && (r.isQuiet(span) || r.rest() >= span+maxDelay)
}

// countExchanges adds the exchanges to the steps of a run that is over, but not those that have come long after its work.
func (r *run) countExchanges() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.traffic.isEndless = r.rest() >= r.config.Patience && r.clock.now()-r.traffic.lastWork < r.config.Quiet
	workEnd := r.lastActive
	if !r.traffic.isEndless {
		workEnd = max(workEnd, r.traffic.lastWork)
	}
	for name, times := range r.traffic.began {
		n, _ := slices.BinarySearch(times, workEnd+r.config.Quiet)
		r.counter.AddExchanges(name, n)
	}
}

// countExchange counts an exchange, and returns the fault of the run if that comes here. mu is held.
func (r *run) countExchange(dependency string) (mark int64, _ plan.Kind) {
	r.traffic.began[dependency] = append(r.traffic.began[dependency], r.clock.now())
	mark = int64(len(r.traffic.began[dependency]))
	if r.fault == nil || r.fault.Series != (plan.Series{Step: plan.Exchange, Name: dependency}) || r.fault.Mark != mark {
		return mark, ""
	}
	return mark, r.fault.Kind
}
