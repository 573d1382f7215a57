package outbox

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// In the virtual time of testing/synctest, a relay would run a statement for each second of a test's idle days. But in such a test only
// this process can add rows. So a relay takes longer sleeps while the process shows no activity. It still polls now and then, for old
// rows and for a test's own SQL. membership does not count the time of an idle sleep, so sleeping relays keep their leases.
const (
	// idleAfter is the time without activity after which a relay begins its idle sleeps.
	idleAfter = 2 * time.Minute
	// An idle sleep lasts at most the quiet time so far divided by sleepsPerQuiet, and at most Config.Keep divided by sleepsPerKeep.
	sleepsPerQuiet = 10
	sleepsPerKeep  = 40
	// longIdleAfter is the time without activity after which a relay checks for the activity of other Outbox values only once in
	// longIdleTick.
	longIdleAfter = 3 * time.Hour
	longIdleTick  = 2 * beatInterval
)

// wakeups counts the events that end an idle sleep. It is global, since the Outbox values of one table share nothing else. It is not a
// channel, since a channel cannot be shared between the bubbles of several tests.
var wakeups atomic.Int64

// signals connects an Outbox and its scopes with their relay.
type signals struct {
	notified chan struct{} // holds a call of Notify until the relay waits
	added    chan struct{} // ends an idle sleep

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

// quiet records since when wakeups has not changed.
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

// sleep waits for d, for a signal on wake or for the end of ctx, and reports whether the signal came.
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
	// A peer that is late may only be in an idle sleep, and has to wake before it is taken for dead.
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
			r.status.At = time.Now() // nothing has happened, so the figures still hold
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
