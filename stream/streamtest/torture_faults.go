package streamtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
)

// WithFaults makes Torture inject faults before each crash. It finds state in memory that is not rolled back after an abort, and errors
// that are handled wrongly, such as by sending a record again that may be stored. The faults are:
//
//   - Members are evicted.
//   - A record is refused by a full disk, or a commit by the store.
//   - A write, a sync, a commit or a change of the metadata store fails, with an unknown outcome. It is lost, or kept all the same.
//   - A call runs out of time, before its effect or after it. That hits only a call whose context has a deadline within a minute, and
//     a producer whose DeliveryTimeout is that short. No context is cancelled.
//
// Calls then fail as follows. A failed store is the engine's metadata store, and an unknown outcome is ErrOutcomeUnknown.
//
//   - Sending or enqueuing a record has no effect after a full disk or a failed partition. Its outcome is unknown after
//     DeliveryTimeout, or a failed write or sync. Its deadline can cause either.
//   - Committing offsets or a transaction has no effect after an eviction or an abort. After its deadline or a failed store, it has
//     no effect or an unknown outcome.
//   - Acknowledging a job has an unknown outcome after a failed store. After its deadline, it has no effect or an unknown outcome.
//   - Changing topics, groups or jobs has an unknown outcome after its deadline. After a failed store, it has no effect or an
//     unknown outcome.
//
// To test a caller that gives up by a timer of its own, call SlowNextSync on t.Engine().
//
// A call that runs out of time returns the error that it would return at its deadline. If the program has other goroutines, the call
// returns at once, and its context has not ended yet: virtual time could not pass while one of them waits for a mutex of the caller.
// If a timer starts such a goroutine during the wait, that run is given up after 30 s of real time, and the later ones do not wait.
// If the program detects a timeout with ctx.Err(), add WithoutDeadlineFaults.
//
// A run has up to 5 faults, each set at a random call of the client or of Do. After the first fault, the workload may give up: its
// errors, panics and failures do not count, and the crash comes next. The first run, the runs with a slow sync and Trial.Resume have no
// faults.
func WithFaults() Option { return func(c *config) { c.faults = true } }

// WithoutDeadlineFaults keeps WithFaults from failing a call with the deadline of its context. Use it if a program with several goroutines
// detects a timeout with ctx.Err(), which can still be nil after that fault. All other faults stay, including a producer's DeliveryTimeout.
// Torture then no longer finds a record that is sent again only after a context's deadline.
func WithoutDeadlineFaults() Option { return func(c *config) { c.keepsDeadlines = true } }

// earlyExpiryNote is part of the report of a run that may have failed only because of that limit of WithFaults.
const earlyExpiryNote = "a call has returned context.DeadlineExceeded while ctx.Err() was still nil, which a real engine does not do. " +
	"If the program tells a timeout by ctx.Err(), pass streamtest.WithoutDeadlineFaults() too"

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
	{"the next write of records finds the disk full", func(in *instance) { in.faults.add(refusedWrite()) }},
	{"the next write of records fails, and they are lost", func(in *instance) { in.faults.add(unknownWrite("", false)) }},
	{"the next write of records fails, and they are kept", func(in *instance) { in.faults.add(unknownWrite("", true)) }},
	{"the next change of the store fails, and is lost", func(in *instance) { in.faults.add(unknownStoreWrite(in, false)) }},
	{"the next change of the store fails, and is kept", func(in *instance) { in.faults.add(unknownStoreWrite(in, true)) }},
}

// onCall may set a fault, before a call of the program proceeds.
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
	if kind := &faultKinds[f.rand.IntN(len(faultKinds))]; f.strikes(kind.name, f.interval) {
		return kind
	}
	return nil
}

// strikes decides whether a fault comes now, with a chance of one in interval, and notes it if so. mu is held.
func (f *randomFaults) strikes(name string, interval int) bool {
	if len(f.set) == maxRandomFaults || f.rand.IntN(interval) != 0 {
		return false
	}
	f.set = append(f.set, fmt.Sprintf("at call %d, %s", f.calls, name))
	return true
}

// maxExpiry is the longest stall of the disk that WithFaults stands for. A later deadline is that of a whole program or test.
const maxExpiry = time.Minute

// watchDeadlines lets the calls of a workload, which has not begun, run out of time. That happens in half of the runs, and often in
// those. The other half is for faultKinds, which a program that gives up at its first deadline would rarely get to see.
func (f *randomFaults) watchDeadlines(p *program) {
	if f.rand.IntN(2) == 0 {
		return
	}
	interval := max(f.interval/10, 2)
	expires := func(name string) func(left time.Duration) bool {
		return func(left time.Duration) bool {
			f.mu.Lock()
			defer f.mu.Unlock()
			if left > maxExpiry || p.instance.Load().halted.Load() || !f.strikes(name, interval) {
				return false
			}
			p.faulted.Store(true)
			return true
		}
	}
	faults := p.instance.Load().faults
	faults.skipsWaits.Store(p.run.campaign.skipsWaits)
	faults.keepsDeadlines.Store(p.run.campaign.config.keepsDeadlines)
	faults.add(&fault{expires: expires("a call runs out of time after its effect")})

	beforeEffect := expires("a call runs out of time before its effect")
	p.client.Expire = func(ctx context.Context) context.Context {
		ctx, end := faults.expireIf(ctx, beforeEffect)
		end()
		return ctx
	}
}

func (f *randomFaults) descriptions() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.set)
}
