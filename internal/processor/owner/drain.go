package owner

import (
	"fmt"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// drainRequests counts the running calls of Drain, for the loop of whichever term there is. The zero value has none.
type drainRequests struct {
	mu      sync.Mutex
	calls   [watermark.CaughtUp + 1]int // by how far they have come
	changes int64
	waker   *poll.Interrupter // of the loop that has asked last
}

// add counts a call until withdraw is called.
func (r *drainRequests) add(e watermark.Ending) (withdraw func()) {
	r.count(e, 1)
	return func() { r.count(e, -1) }
}

func (r *drainRequests) count(e watermark.Ending, calls int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls[e] += calls
	r.changes++
	if r.waker != nil {
		r.waker.Interrupt()
	}
}

// watch returns how far the calls have come, and the number of changes so far. The next change interrupts waker.
func (r *drainRequests) watch(waker *poll.Interrupter) (e watermark.Ending, changes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waker = waker
	e = watermark.CaughtUp
	for e > watermark.Open && r.calls[e] == 0 {
		e--
	}
	return e, r.changes
}

// drainProgress is what the loop keeps for a drain.
type drainProgress struct {
	changes int64 // of the requests, that the merge has been told of
	// generations counts how often the drain has passed horizon, the last time at which anything was due.
	generations int
	horizon     int64
	hasRefused  bool
}

// followDrain tells the merge of calls of Drain, and reports a record that has come after one. It needs term.mu.
func (l *loop) followDrain() {
	if ending, changes := l.host.drains.watch(l.term.waker); changes != l.drain.changes {
		l.drain.changes = changes
		l.merge.SetEnding(ending)
	}
	if r := l.term.inputs.earliest(); r != nil && l.term.clock.Drain.IsOver() && !l.drain.hasRefused {
		l.drain.hasRefused = true
		err := fmt.Errorf("%w: %s is not handled; to continue, although closed windows can then open again, %s",
			fault.ErrDrained, r, l.host.Source.Advice().ResetClock())
		l.host.Logger.Error("input has come after Drain", "error", err)
		l.host.Monitor.RefuseInput(err)
	}
}

// MaxGenerations is how often the handlers of a drain may make further work for it, before it counts as endless.
const MaxGenerations = 100

// ErrEndlessDrain is the error of a drain that was stopped after MaxGenerations.
var ErrEndlessDrain = fault.Invalid("Drain has left windows open, because their handlers have opened later ones %d times over; "+
	"use a Timer for what repeats", MaxGenerations)

// stopEndlessDrain ends a drain that would fire at a time, if it seems to have no end. It needs term.mu.
func (l *loop) stopEndlessDrain(at int64) (isEndless bool, err error) {
	t, d := l.term, &l.drain
	if t.clock.Drain != form.DrainBegun || (d.generations > 0 && at <= d.horizon) {
		return false, nil
	}
	if d.generations > MaxGenerations {
		t.clock.Drain = form.DrainEndless
		t.noteWork()
		return true, nil
	}
	d.generations++
	d.horizon, err = t.state.LastDue()
	return false, err
}
