package overload

import "time"

// BusyPeriod is the time since a queue's workers last had nothing to start. The jobs that they left then are ready and yet cannot start,
// for example because no worker runs their kind or takes their topic. Whatever the reason is, such jobs keep no new job waiting.
//
// The zero value is a queue whose workers have nothing to start, and have left no job.
type BusyPeriod struct {
	began time.Time // zero while the workers have nothing to start
	left  int64
}

// NoteIdle ends the period. left is the number of ready jobs that no worker could start.
func (b *BusyPeriod) NoteIdle(left int64) { *b = BusyPeriod{left: left} }

// NoteBusy says that a ready job may be waiting for a worker.
func (b *BusyPeriod) NoteBusy(now time.Time) {
	if !b.IsOn() {
		b.began = now
	}
}

// IsOn reports whether a ready job may be waiting for a worker.
func (b *BusyPeriod) IsOn() bool { return !b.began.IsZero() }

// lasts returns how long the period has lasted so far, or 0 if there is none.
func (b *BusyPeriod) lasts(now time.Time) time.Duration {
	if !b.IsOn() {
		return 0
	}
	return now.Sub(b.began)
}

// The jobs that were left may have started since. So they count again once a period has lasted for trustedWaits times MaxWait, and for at
// least trustedTime. If they still cannot start, the refusals soon leave the workers idle, which begins a new count.
const (
	trustedWaits = 10
	trustedTime  = 10 * time.Second
)

// unstartable returns how many of the ready jobs cannot start.
func (b *BusyPeriod) unstartable(maxWait time.Duration, now time.Time) int64 {
	if lasts := b.lasts(now); lasts > trustedTime && lasts/trustedWaits > maxWait {
		return 0
	}
	return b.left
}
