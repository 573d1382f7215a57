package processor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file has what a processor does when the wall clock is behind a time that it has shown before. One of the two readings is
// wrong, and the processor cannot tell which.

const (
	// wallTolerance is how far the wall clock may go back unremarked, as when another machine takes over.
	wallTolerance = time.Minute
	// wallPatience is how long records from the future wait for a wall clock that has gone back.
	wallPatience = 15 * time.Minute
	// wallInterval is how often a waiting processor looks for a correction.
	wallInterval = 5 * time.Second
)

var errWallWentBack = errors.New("the wall clock has gone back")

// blameWallClock postpones the fault of a record whose time is far after the wall clock, if that clock has gone back. It needs mu.
func (t *term) blameWallClock(fault error, wall int64) error {
	latest := max(t.latestWall(), t.clock.Now)
	if latest <= wall+wallTolerance.Milliseconds() {
		return fault
	}
	if latest != t.awaitedWall.latest {
		t.awaitedWall.latest = latest
		t.awaitedWall.since = time.Now()
	}
	if time.Since(t.awaitedWall.since) >= wallPatience {
		return fault
	}
	return &postponed{fmt.Errorf("%w; the wall clock has shown %s before, so the record waits up to %v for a correction",
		fault, formatTime(latest), wallPatience), wallInterval}
}

// errClockAhead returns an error if the processor's clock is after the wall clock. No record can cause that.
func errClockAhead(c form.Clock, wall int64) error {
	if c.Now <= wall+wallTolerance.Milliseconds() {
		return nil
	}
	return fmt.Errorf("the processor's clock, %s, is ahead of the wall clock, %s, so records can be late and timers early; correct "+
		"the wall clock, or if it is right now, give the processor a new Name, which starts without state, from the input "+
		"that is left", formatTime(c.Now), formatTime(wall))
}

// logClockAhead logs errClockAhead once in a term. It needs mu.
func (t *term) logClockAhead(wall int64) {
	if t.loop.hasLoggedClock {
		return
	}
	if err := errClockAhead(t.clock.Clock, wall); err != nil {
		t.loop.hasLoggedClock = true
		t.logger.Error("the wall clock has gone back", "processor_waits", t.mustAwait(wall), "error", err)
	}
}

// mustAwait reports whether the clock is so far ahead of the wall clock that windows and timers would be useless. It needs mu.
func (t *term) mustAwait(wall int64) bool {
	usesTime := len(t.handlers.due) > 0 || len(t.windows) > 0
	return usesTime && t.clock.Now > wall+maxAhead.Milliseconds()
}

// awaitWallClock holds the loop at the start of a term for as long as mustAwait says. Calls of Update continue. If the wall clock goes
// back during a term, the loop ends that term first, because the committed clock may not be ahead.
func (t *term) awaitWallClock(ctx context.Context) {
	for hasWaited := false; ; hasWaited = true {
		t.mu.Lock()
		wall := t.wall()
		mustWait := t.mustAwait(wall)
		t.logClockAhead(wall)
		if hasWaited {
			t.clock.watching = wall // the wait was no idle time
		}
		t.mu.Unlock()

		if !mustWait || !chans.Sleep(ctx, wallInterval) {
			return
		}
	}
}
