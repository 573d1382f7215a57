package journal

import (
	"runtime"
	"slices"
	"sync/atomic"
	"time"
)

// Gatherer keeps the callers of a group commit together. The journal has one, and so does each log. Only the leader of
// the running round uses it.
type Gatherer struct {
	// Rounds is how many rounds it remembers, up to 4; 0 is 1. Callers of different kinds take turns in the journal, and
	// two that belong together would be forgotten after one round apart.
	Rounds int

	callers [4]int32 // of the last rounds, newest first
	took    time.Duration
}

// Synced notes how long a sync has taken, and how many callers waited when it ended: its own and the next round's.
func (g *Gatherer) Synced(callers int32, took time.Duration) {
	copy(g.callers[1:], g.callers[:])
	g.callers[0] = callers
	g.took = took
}

func (g *Gatherer) expected() int32 { return slices.Max(g.callers[:max(g.Rounds, 1)]) }

func (g *Gatherer) limit() time.Duration { return 2 * g.took }

// Gather ends after this many yields without a new caller: usually, and while one is known to come. A time limit alone
// would never be reached in virtual time.
const (
	maxIdleYields    = 256
	maxAwaitedYields = 16 << 10
)

// Gather yields while the last round's callers, which have just been woken, append again and raise callers. Otherwise
// they would split into two groups that take turns, and each would wait for two syncs. It also yields while coming
// reports a caller that takes longer; coming may be nil. It takes at most as long as two syncs.
//
// After a round of one, it does not yield. That would wake a second thread for each sync, which costs context switches
// and, under a CPU quota, stalls of 10 ms.
func (g *Gatherer) Gather(callers *atomic.Int32, coming func() bool) {
	began := time.Now()
	expected := g.expected()
	joined := callers.Load()
	for idle := 0; ; idle++ {
		missing := joined < expected && idle < maxIdleYields
		if !missing && (coming == nil || idle >= maxAwaitedYields || !coming()) {
			return
		}
		runtime.Gosched()
		if time.Since(began) > g.limit() {
			return
		}
		if now := callers.Load(); now > joined {
			joined, idle = now, 0
		}
	}
}
