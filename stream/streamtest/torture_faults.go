package streamtest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/internals"
)

// WithFaults has Torture mix faults into the time before each crash: members are evicted, commits fail or have an
// unknown outcome, and syncs fail. It finds state in memory that is not rolled back after an abort, and errors that are
// handled wrongly.
//
// A run has up to 5 faults, each set at a random call of the client or of Do. From the first on, the workload may give
// up: its errors, panics and failures do not count, and the crash follows. The first run and Trial.Resume have none.
func WithFaults() Option { return func(c *config) { c.faults = true } }

const maxRandomFaults = 5

// randomFaults chooses the faults of one run.
type randomFaults struct {
	mu       sync.Mutex
	rand     *rand.Rand
	interval int // the mean number of calls between faults
	calls    int
	set      []string
}

// newRandomFaults varies the interval from run to run, so that it suits short and long workloads. A replay then needs no
// count of their calls.
func newRandomFaults(seed uint64) *randomFaults {
	r := rand.New(rand.NewPCG(seed, 2))
	intervals := []int{3, 10, 30, 100, 1000}
	return &randomFaults{rand: r, interval: intervals[r.IntN(len(intervals))]}
}

// faultKind is a fault that WithFaults can set.
type faultKind struct {
	name string
	set  func(in *instance)
}

var faultKinds = []faultKind{
	{"all members are evicted", func(in *instance) {
		clients := internals.Broker(in.eng).Injection.Clients
		for _, group := range clients.Groups() {
			clients.Evict(group, nil)
		}
	}},
	{"the next commit fails", func(in *instance) { in.faults.add(failedCommit()) }},
	{"the next commit fails, with an unknown outcome", func(in *instance) { in.faults.add(unknownCommit(false)) }},
	{"the next commit succeeds, with an unknown outcome", func(in *instance) { in.faults.add(unknownCommit(true)) }},
	{"the next sync of a partition fails", func(in *instance) { in.faults.add(failedSync("")) }},
}

// onCall may set a fault, before a call of the program goes on.
func (f *randomFaults) onCall(p *program) {
	if kind := f.draw(); kind != nil {
		p.faulted.Store(true)
		kind.set(p.instance.Load())
	}
}

func (f *randomFaults) draw() *faultKind {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls++
	if len(f.set) == maxRandomFaults || f.rand.IntN(f.interval) != 0 {
		return nil
	}
	kind := &faultKinds[f.rand.IntN(len(faultKinds))]
	f.set = append(f.set, fmt.Sprintf("at call %d, %s", f.calls, kind.name))
	return kind
}

func (f *randomFaults) descriptions() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.set)
}
