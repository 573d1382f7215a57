package outbox

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// In the virtual time of testing/synctest, a relay would spend a test's idle days on a statement for each second. But there, only
// this process can add rows. So a relay dozes while nothing stirs in it. It still looks now and then, for old rows and
// for a test's own SQL. The roster counts no time for a doze, so relays that doze keep their leases.
const (
	// idleAfter is the quiet after which a relay begins to doze.
	idleAfter = 2 * time.Minute
	// A doze lasts at most these parts of the quiet so far, and of Config.Keep.
	sleepsPerQuiet = 10
	sleepsPerKeep  = 40
	// longIdleAfter is the quiet after which a relay notices the stirs of other Outbox values only once in longIdleTick.
	longIdleAfter = 3 * time.Hour
	longIdleTick  = 2 * beatInterval
)

// wakeups counts the events that end a doze. It belongs to the process, since the Outbox values of one table share nothing else. It
// is no channel, since those cannot be shared between the bubbles of several tests.
var wakeups atomic.Int64

// signals connects an Outbox and its scopes with their relay.
type signals struct {
	notified chan struct{} // holds a call of Notify until the relay waits
	added    chan struct{} // ends a doze

	mu struct {
		sync.Mutex
		marked chans.Change
	}
}

func newSignals() *signals {
	return &signals{notified: make(chan struct{}, 1), added: make(chan struct{}, 1)}
}

func (s *signals) announceRows() {
	wakeups.Add(1)
	chans.Signal(s.added)
}

func (s *signals) announceMarks() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.marked.Broadcast()
}

// nextMarks returns a channel that is closed when the relay has marked further rows.
func (s *signals) nextMarks() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.marked.Next()
}

// quiet is how long nothing has stirred.
type quiet struct {
	wakeups int64
	since   time.Time
}

// idle waits until a time, or for a signal on wake, and reports whether that has come. In virtual time it may wait longer.
func (r *relay) idle(ctx context.Context, until time.Time, wake <-chan struct{}) (isWoken bool) {
	now := time.Now()
	if isVirtual := now == now.Round(0); isVirtual { // only the clock of a bubble has no monotonic reading
		if length := r.idleSleepLength(now); length > until.Sub(now) {
			return r.idleSleep(ctx, now.Add(length), wake)
		}
	}
	return sleep(ctx, until.Sub(now), wake)
}

// sleep reports whether a signal on wake has ended it.
func sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	if d <= 0 { // see "Timers in virtual time" in docs/dev/testing.md
		return false
	}
	select {
	case <-wake:
		return true
	case <-time.After(d):
	case <-ctx.Done():
	}
	return false
}

func (r *relay) idleSleepLength(now time.Time) time.Duration {
	// A peer that is late may only doze, and has to wake before it is taken for dead.
	isLate := func(p *peer) bool { return p.silence >= 2*beatInterval && r.membership.isPresent(p) }
	if r.status.Pending > 0 || r.membership.has(isLate) {
		wakeups.Add(1)
	}
	if count := wakeups.Load(); count != r.quiet.wakeups {
		r.quiet = quiet{count, now}
	}
	lasted := now.Sub(r.quiet.since)
	if lasted < idleAfter {
		return 0
	}
	return min(lasted/sleepsPerQuiet, r.config.Keep/sleepsPerKeep)
}

func (r *relay) idleSleep(ctx context.Context, until time.Time, wake <-chan struct{}) (isWoken bool) {
	tick := min(r.config.Poll, beatInterval)
	if time.Since(r.quiet.since) > longIdleAfter {
		tick = longIdleTick
	}
	timer := time.NewTimer(tick)
	defer timer.Stop()
	for wakeups.Load() == r.quiet.wakeups && time.Now().Before(until) {
		select {
		case <-timer.C:
			timer.Reset(tick)
			r.status.At = time.Now() // nothing has stirred, so the figures still hold
			r.report()
			if r.hasAwaitedTopic(ctx) {
				wakeups.Add(1)
			}
		case <-r.signals.added:
		case <-wake:
			wakeups.Add(1)
			return true
		case <-ctx.Done():
			return false
		}
	}
	return false
}

// hasAwaitedTopic reports whether a topic has been created for which rows wait.
func (r *relay) hasAwaitedTopic(ctx context.Context) bool {
	for topic := range r.missingTopics {
		if partitions, _ := r.partitionsOf(ctx, topic); partitions > 0 {
			return true
		}
	}
	return false
}
