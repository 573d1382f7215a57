package diskwatch

import (
	"sync"
	"time"
)

// A timeout that would blame a client leaves out the time for which the disk was silent. A silence is noticed late, so up to two checks of
// it still count. That also lets such timeouts end on a disk that is always slow.

// Lost returns for how long the disk has been known to be silent, in all.
func (w *Watch) Lost() time.Duration {
	h := w.load()
	if h.silentSince.IsZero() {
		return h.lost
	}
	return h.lost + time.Since(h.noticedAt)
}

// Recheck returns the delay of a timer for a limit that has some time left. During a silence that time does not shrink, and a limit that
// is about to end must not keep its timer busy.
func (w *Watch) Recheck(left time.Duration) time.Duration {
	if left > 0 && w.IsSilent() {
		return max(left, checkInterval)
	}
	return left
}

// Span is a stretch of time, up to now, in which the disk may have held up some work.
type Span struct {
	Began time.Time

	watch *Watch
	lost  time.Duration // when it began
}

// Span returns a span that begins now.
func (w *Watch) Span(now time.Time) Span { return Span{now, w, w.Lost()} }

// Lost returns for how long the disk has been silent in the span.
func (s Span) Lost() time.Duration { return s.watch.Lost() - s.lost }

// Elapsed returns the length of the span without the disk's silences.
func (s Span) Elapsed() time.Duration { return time.Since(s.Began) - s.Lost() }

// Left returns when to look again whether Elapsed has reached the limit. It is not positive once it has.
func (s Span) Left(limit time.Duration) time.Duration {
	return s.watch.Recheck(limit - max(s.Elapsed(), 0))
}

// IsToBlame reports whether the disk is the likely reason why the span's work has run out of time. That is so if the disk is silent now,
// or has been for a tenth of the span. A shorter silence happens in any long run, and must not excuse work that always hangs.
func (s Span) IsToBlame() bool {
	lost := s.Lost()
	return s.watch.IsSilent() || (lost > 0 && lost >= time.Since(s.Began)/10)
}

// AfterFunc calls fn on its own goroutine once Elapsed has reached the limit. stop prevents that, and reports whether it came in time.
func (s Span) AfterFunc(limit time.Duration, fn func()) (stop func() bool) {
	var (
		mu                  sync.Mutex
		timer               *time.Timer
		isStopped, hasFired bool
	)
	isDue := func() bool {
		mu.Lock()
		defer mu.Unlock()
		left := s.Left(limit)
		if left > 0 && !isStopped {
			timer.Reset(left)
		}
		hasFired = left <= 0 && !isStopped
		return hasFired
	}
	mu.Lock()
	defer mu.Unlock()
	timer = time.AfterFunc(s.Left(limit), func() {
		if isDue() {
			fn()
		}
	})
	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		timer.Stop()
		isStopped = true
		return !hasFired
	}
}
