// Package tick has a ticker for loops that may be busy when a tick falls due.
//
// Such a loop would receive from a time.Ticker that is already due, which can crash the race detector inside testing/synctest.
// See "Timers in virtual time" in docs/dev/testing.md.
package tick

import (
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// Ticker sends a tick on C at each interval. It is safe for concurrent use.
type Ticker struct {
	// C holds at most one tick. Further ones are dropped.
	C chan struct{}

	interval time.Duration
	mu       sync.Mutex
	timer    *time.Timer // nil after Stop
}

// Every returns a running Ticker, which the caller must stop. The interval is positive.
func Every(interval time.Duration) *Ticker {
	t := &Ticker{C: make(chan struct{}, 1), interval: interval}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer = time.AfterFunc(interval, t.tick)
	return t
}

func (t *Ticker) tick() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer == nil {
		return
	}
	t.timer.Reset(t.interval)
	chans.Signal(t.C)
}

// Stop ends the ticks. Call it only once.
func (t *Ticker) Stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer.Stop()
	t.timer = nil
}
