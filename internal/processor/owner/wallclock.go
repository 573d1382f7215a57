package owner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/instance"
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

// wallWait says since when records have waited for the wall clock to get back to the latest time that it has shown.
type wallWait struct {
	latest int64
	since  time.Time
}

// blameWallClock postpones the flaw of a record whose time is far after the wall clock, if that clock has gone back. It needs term.mu.
func (l *loop) blameWallClock(flaw error, wall int64) error {
	latest := max(l.host.LatestWall(), l.term.clock.Now)
	if latest <= wall+wallTolerance.Milliseconds() || l.term.clock.Drain != "" {
		return flaw
	}
	if latest != l.wallWait.latest {
		l.wallWait.latest = latest
		l.wallWait.since = time.Now()
	}
	if time.Since(l.wallWait.since) >= wallPatience {
		return flaw
	}
	cause := fmt.Errorf("%w; the wall clock has shown %s before, so the record waits up to %v for a correction",
		flaw, form.FormatTime(latest), wallPatience)
	return &fault.Postponed{Cause: cause, Pause: wallInterval}
}

// CheckClock returns an error if the processor's clock is after the wall clock. No record can cause that, and only a drain may.
func CheckClock(h *instance.Host, c form.Clock, wall int64) error {
	if c.Now <= wall+wallTolerance.Milliseconds() || c.Drain != "" {
		return nil
	}
	return fmt.Errorf("the processor's clock, %s, is ahead of the wall clock, %s, so records can be late and timers early; correct "+
		"the wall clock, or if it is right now, %s", form.FormatTime(c.Now), form.FormatTime(wall), h.Source.Advice().ResetClock())
}

// logClockAhead logs the error of CheckClock once in a term. It needs term.mu.
func (l *loop) logClockAhead(wall int64) {
	if l.hasLoggedClock {
		return
	}
	if err := CheckClock(l.host.Host, l.term.clock.Clock, wall); err != nil {
		l.hasLoggedClock = true
		if l.mustAwait(wall) {
			err = fmt.Errorf("%w; to handle input meanwhile, set Config.NoClockWait", err)
		}
		l.host.Logger.Error("the wall clock has gone back", "processor_waits", l.mustAwait(wall), "error", err)
	}
}

// mustAwait reports whether the clock is so far ahead of the wall clock that windows and timers would be useless. It needs term.mu.
func (l *loop) mustAwait(wall int64) bool {
	isFarAhead := l.term.clock.Drain == "" && l.term.clock.Now > wall+maxAhead.Milliseconds()
	return isFarAhead && l.term.state.UsesTime() && !l.host.Config.NoClockWait
}

// awaitWallClock holds the loop at the start of a term for as long as mustAwait says. Calls of Update continue. If the wall clock goes
// back during a term, the loop ends that term first, because the committed clock may not be ahead.
func (l *loop) awaitWallClock(ctx context.Context) {
	for hasWaited := false; ; hasWaited = true {
		l.term.mu.Lock()
		wall := l.host.Wall()
		mustWait := l.mustAwait(wall)
		l.logClockAhead(wall)
		if hasWaited {
			l.term.clock.Watching = wall // the wait was no idle time
		}
		l.term.mu.Unlock()

		if !mustWait || !chans.Sleep(ctx, wallInterval) {
			return
		}
	}
}
