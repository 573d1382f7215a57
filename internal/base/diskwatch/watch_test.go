package diskwatch

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Reads from the page cache, and writes that the kernel lets pause, do not hide a sync that hangs.
func TestStallIsReportedOnceAndEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Watch
		var log kit.Log
		w.LogTo(log.Logger())
		sync := w.Begin()
		for tick := range 1000 {
			if tick%100 == 0 {
				time.AfterFunc(time.Second/2, w.Begin().End)
			}
			kit.Advance(10 * time.Millisecond)
			w.Begin().EndRead()
			if tick < 490 || tick > 520 {
				kit.Eq(t, "stalled", w.IsStalled(), tick > 500)
			}
		}
		kit.Contains(t, w.Err().Error(), "10s")
		sync.EndOnDisk()
		current, total := w.Stalls()
		kit.Eq(t, "stalls", []time.Duration{current, total.Round(time.Second)}, []time.Duration{0, 10 * time.Second})
		kit.Eq(t, "lines", []int{log.Count("disk is stalled"), log.Count("disk answers again")}, []int{1, 1})

		kit.Advance(time.Second)
		kit.Eq(t, "an idle disk has a timer", w.isTimerSet.Load(), false)
	})
}

// A long operation is no stall while others get answers, be they syncs or reads that had to wait.
func TestSlowDiskIsNotStalled(t *testing.T) {
	for _, end := range []func(Op){Op.EndRead, Op.EndOnDisk} {
		synctest.Test(t, func(t *testing.T) {
			var w Watch
			defer w.Begin().End()
			for range 10 {
				op := w.Begin()
				kit.Advance(StallAfter - time.Second)
				end(op)
			}
			_, total := w.Stalls()
			kit.Eq(t, "time of stalls", total, 0)
		})
	}
}

func TestSpanLeavesOutSilences(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Watch
		span, fired := w.Span(time.Now()), make(chan struct{}, 1)
		span.AfterFunc(2*time.Second, func() { fired <- struct{}{} })
		stop := span.AfterFunc(2*time.Second, func() { t.Error("a stopped timer has fired") })
		kit.Advance(time.Second)
		kit.Eq(t, "a working disk is to blame", span.IsToBlame(), false)

		op := w.Begin()
		kit.Advance(time.Minute)
		op.EndOnDisk()
		kit.Eq(t, "stopped in time", stop(), true)
		kit.Eq(t, "the stall is to blame", span.IsToBlame(), true)
		kit.Eq(t, "it is to blame for later work", w.Span(time.Now()).IsToBlame(), false)
		<-fired
		kit.Eq(t, "time to the limit", time.Since(span.Began), time.Minute+2*time.Second-2*checkInterval)

		kit.Advance(time.Hour)
		kit.Eq(t, "it is to blame for much longer work", span.IsToBlame(), false)
	})
}

// Only a stall is to blame, also for work that has run out of time before the silence became one.
func TestShortSilenceIsNotToBlame(t *testing.T) {
	for silence, want := range map[time.Duration]bool{StallAfter - time.Second: false, time.Minute: true} {
		synctest.Test(t, func(t *testing.T) {
			var w Watch
			span := w.Span(time.Now())
			time.AfterFunc(silence, w.Begin().EndOnDisk)
			kit.Advance(time.Second)
			kit.Eq(t, "to blame", span.AwaitBlame(), want)
			kit.Advance(time.Minute)
		})
	}
}

func TestResultThatComesLateIsDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Watch
		discarded := make(chan time.Duration, 1)
		call := func(takes time.Duration) (time.Duration, error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return Result(ctx, &w, func() (time.Duration, error) {
				if takes > time.Minute {
					defer w.Begin().EndOnDisk()
				}
				time.Sleep(takes)
				return takes, nil
			}, func(value time.Duration) { discarded <- value })
		}
		const late = 2 * time.Second
		kit.Eq(t, "on a working disk", kit.Must(call(late))(t), late)

		began := time.Now()
		_, err := call(time.Hour)
		kit.Is(t, err, kafka.ErrOutcomeUnknown, context.DeadlineExceeded)
		kit.Eq(t, "wait", time.Since(began), time.Second)
		kit.Eq(t, "discarded", <-discarded, time.Hour)
	})
}

func TestAskGivesUpOnlyOnASilentDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Watch
		answers := func(takes time.Duration) bool {
			_, hasAnswered := Ask(&w, func() int { time.Sleep(takes); return 0 })
			return hasAnswered
		}
		kit.Eq(t, "a slow read", answers(time.Minute), true)
		defer w.Begin().End()
		kit.Eq(t, "a read that waits for the disk", answers(time.Minute), false)
		kit.Eq(t, "a read that does not", answers(time.Millisecond), true)
		kit.Advance(time.Minute)
	})
}
