// Package diskwatch notices that a disk has stopped answering, and keeps that from harming more than it must.
//
// The disk is silent while an operation waits for it and nothing shows progress. A silence of StallAfter is a stall, which is reported.
// Timeouts that would blame a client leave out the time of each silence (span.go). Calls that must not wait for a silent
// disk leave their work to another goroutine (detach.go).
//
// An operation only counts itself, since reading the time would be a large part of a small write. A timer looks at the counts, and runs
// only while there are operations.
package diskwatch

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

const (
	// StallAfter is the length from which a silence is reported.
	StallAfter = 5 * time.Second
	// checkInterval is the time between two looks at the counts. A silence is noticed within two of them.
	checkInterval = 100 * time.Millisecond
)

// Watch observes the operations on one disk. Its methods are safe for concurrent use. The zero value is ready. A nil Watch stands for
// storage that never waits, and has all methods but Begin.
type Watch struct {
	// waiting counts the running operations in two groups. New ones join the group that the lowest bit of phase names. A check swaps the
	// groups if the other one is empty, so an operation in the other group has waited since the last check at least.
	waiting       [2]atomic.Int64
	phase         atomic.Int64 // the other bits count the checks
	hasProgressed atomic.Bool  // since the last check
	isTimerSet    atomic.Bool

	history atomic.Value // of a *history, from the first silence on; a generic type here would slow the builds of users

	mu struct {
		sync.Mutex
		checkedAt time.Time
		logger    *slog.Logger // nil: stalls are not logged
	}
}

// history is what a watch knows of silences. It is replaced under Watch.mu, and never changed.
type history struct {
	silentSince time.Time // zero while the disk answers
	noticedAt   time.Time // of that silence
	isStall     bool

	lost    time.Duration // see Lost; in earlier silences
	stalled time.Duration // the length of earlier stalls
}

func (w *Watch) load() history {
	if w != nil {
		if h, ok := w.history.Load().(*history); ok {
			return *h
		}
	}
	return history{}
}

// Op is a running operation.
type Op struct {
	watch *Watch
	phase int64
}

// Begin counts an operation that may wait for the disk. The caller must end it.
func (w *Watch) Begin() Op {
	op := Op{w, w.phase.Load()}
	w.waiting[op.phase&1].Add(1)
	w.setTimer()
	return op
}

// End ends an operation that says nothing about the disk. That includes a write that has waited: the kernel lets writers pause when it has
// too many dirty pages, and continue even if the disk hangs.
func (op Op) End() { op.watch.waiting[op.phase&1].Add(-1) }

// EndRead ends a read. The page cache may have served it, so it shows progress only if it has waited.
func (op Op) EndRead() {
	op.End()
	if checks := op.watch.phase.Load()>>1 - op.phase>>1; checks >= 2 {
		op.watch.noteProgress()
	}
}

// EndOnDisk ends an operation that the disk itself has answered, such as a sync.
func (op Op) EndOnDisk() {
	op.End()
	op.watch.noteProgress()
}

func (w *Watch) noteProgress() {
	w.hasProgressed.Store(true)
	if w.IsSilent() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.endSilence()
	}
}

// setTimer starts the timer of the next check, unless it runs. The timer is never stopped or reused, since it may belong to a
// testing/synctest bubble.
func (w *Watch) setTimer() {
	if !w.isTimerSet.Load() && w.isTimerSet.CompareAndSwap(false, true) {
		time.AfterFunc(checkInterval, w.check)
	}
}

func (w *Watch) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	phase := w.phase.Load() + 2
	isOverdue := w.waiting[phase&1^1].Load() > 0
	if !isOverdue {
		phase ^= 1
	}
	w.phase.Store(phase)

	now := time.Now()
	if hasProgressed := w.hasProgressed.Swap(false); isOverdue && !hasProgressed {
		w.noteSilence(now)
	} else {
		w.endSilence()
	}
	w.mu.checkedAt = now

	w.isTimerSet.Store(false) // before the counts are read, so that either this call or a new operation sets the timer
	if w.isBusy() || w.IsSilent() {
		w.setTimer()
	}
}

func (w *Watch) isBusy() bool { return w != nil && w.waiting[0].Load()+w.waiting[1].Load() > 0 }

// AwaitIdle waits until no operation is running.
func (w *Watch) AwaitIdle() {
	for w.isBusy() {
		chans.Sleep(context.Background(), checkInterval)
	}
}

// noteSilence records that the disk has been silent since the last check. mu is held.
func (w *Watch) noteSilence(now time.Time) {
	h := w.load()
	switch {
	case h.silentSince.IsZero():
		h.silentSince, h.noticedAt = w.mu.checkedAt, now
	case !h.isStall && now.Sub(h.silentSince) >= StallAfter:
		h.isStall = true
	default:
		return
	}
	w.history.Store(&h)
	if h.isStall && w.mu.logger != nil {
		w.mu.logger.Warn("disk is stalled: calls that need it wait", "for", StallAfter)
	}
}

// endSilence records that the disk answers. mu is held.
func (w *Watch) endSilence() {
	h := w.load()
	if h.silentSince.IsZero() {
		return
	}
	stall, _ := w.Stalls()
	w.history.Store(&history{lost: w.Lost(), stalled: h.stalled + stall})
	if h.isStall && w.mu.logger != nil {
		// A warning, since the default logger drops anything less, and would show a stall that never ends.
		w.mu.logger.Warn("disk answers again", "after", stall.Round(checkInterval))
	}
}

// LogTo has the start and the end of each stall logged.
func (w *Watch) LogTo(logger *slog.Logger) {
	if w != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.mu.logger = logger
	}
}

// IsSilent reports whether operations wait for the disk, and it has made no progress for about a fifth of a second or more.
func (w *Watch) IsSilent() bool {
	if w == nil {
		return false
	}
	h, ok := w.history.Load().(*history)
	return ok && !h.silentSince.IsZero()
}

// silence returns for how long the disk has been silent, or 0.
func (w *Watch) silence() time.Duration {
	if h := w.load(); !h.silentSince.IsZero() {
		return time.Since(h.silentSince)
	}
	return 0
}

// IsStalled reports whether the disk has been silent for StallAfter.
func (w *Watch) IsStalled() bool { return w.load().isStall }

// Stalls returns the length of the current stall or 0, and the length of all stalls so far.
func (w *Watch) Stalls() (current, total time.Duration) {
	h := w.load()
	if h.isStall {
		current = time.Since(h.silentSince)
	}
	return current, h.stalled + current
}

// Err returns an error that says for how long the disk has been silent.
func (w *Watch) Err() error {
	return fmt.Errorf("the disk has not answered for %v", w.silence().Round(time.Second))
}
