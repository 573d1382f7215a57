package diskwatch

import (
	"context"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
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

	watch         *Watch
	lost, stalled time.Duration // the watch's totals when it began
}

// Span returns a span that begins now.
func (w *Watch) Span(now time.Time) Span {
	_, stalled := w.Stalls()
	return Span{now, w, w.Lost(), stalled}
}

// Lost returns for how long the disk has been silent in the span.
func (s Span) Lost() time.Duration { return s.watch.Lost() - s.lost }

// Elapsed returns the length of the span without the disk's silences.
func (s Span) Elapsed() time.Duration { return time.Since(s.Began) - s.Lost() }

// Left returns when to look again whether Elapsed has reached the limit. It is not positive once it has.
func (s Span) Left(limit time.Duration) time.Duration {
	return s.watch.Recheck(limit - max(s.Elapsed(), 0))
}

// IsToBlame reports whether the disk is the likely reason why the span's work has run out of time. That is so if it is stalled now, or
// has been for a tenth of the span. A disk that is merely slow excuses nothing, or work that always hangs would never fail.
func (s Span) IsToBlame() bool {
	current, total := s.watch.Stalls()
	return current > 0 || (total > s.stalled && total-s.stalled >= time.Since(s.Began)/10)
}

// AwaitBlame is IsToBlame, but first waits until a silence has either ended or become a stall. That takes at most StallAfter.
func (s Span) AwaitBlame() bool {
	for s.watch.IsSilent() && !s.watch.IsStalled() {
		chans.Sleep(context.Background(), checkInterval)
	}
	return s.IsToBlame()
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
