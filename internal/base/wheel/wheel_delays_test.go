package wheel

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// delayStep is the step between the delays that are tried on the highest level.
func delayStep() int { return kit.OneIn(256, 32) }

// A trackedTimer is a timer that records its firings.
type trackedTimer struct {
	timer   *Timer
	delay   time.Duration
	want    time.Duration // all times are since the wheel's tick 0
	at      atomic.Int64
	firings atomic.Int64
}

// armTracked arms a new timer now, at the time that is given.
func armTracked(w *Wheel, begin time.Time, now, delay time.Duration) *trackedTimer {
	s := &trackedTimer{delay: delay, want: now}
	if delay > 0 {
		s.want = (now + delay + tick - 1).Truncate(tick)
	}
	s.timer = NewTimer(func() {
		s.at.Store(int64(time.Since(begin)))
		s.firings.Add(1)
	})
	w.Schedule(s.timer, delay)
	return s
}

// checkFired waits until long after the last timer and checks that each has fired once, at its tick.
func checkFired(t *testing.T, begin time.Time, shots []*trackedTimer) {
	t.Helper()
	last := slices.MaxFunc(shots, func(a, b *trackedTimer) int { return cmp.Compare(a.want, b.want) }).want
	kit.Advance(time.Until(begin.Add(2*last + time.Hour)))
	for _, s := range shots {
		if n, at := s.firings.Load(), time.Duration(s.at.Load()); n != 1 || at != s.want {
			t.Fatalf("a timer of %v for %v fired %d times, the last time at %v", s.delay, s.want, n, at)
		}
	}
}

// span is how many ticks a level covers.
func span(level int) int64 {
	n := int64(slots)
	for range level {
		n *= slots
	}
	return n
}

// phases returns start times: tick 0, the ticks around a bucket boundary of this level and the next, and random times,
// also within a tick.
func phases(r *rand.Rand, level int) []time.Duration {
	width := span(level) / slots
	p := []time.Duration{0}
	for _, begin := range []int64{width, 3 * width, width * slots} {
		for n := max(begin-1, 1); n <= begin+1; n++ {
			p = append(p, time.Duration(n)*tick)
		}
	}
	p = append(p, time.Duration(r.Int64N(2*span(level)))*tick, time.Duration(r.Int64N(int64(tick)*2*span(level))))
	slices.Sort(p)
	return slices.Compact(p)
}

// delays returns delays from zero to twice the level's span, shuffled: all of them, or a random one for each step. With
// the race detector the steps of levels 2 and 3 are longer.
func delays(r *rand.Rand, level int, step int64) []time.Duration {
	if raceEnabled && level > 1 {
		step *= 16
	}
	var all []time.Duration
	for n := int64(0); n <= 2*span(level); n += step {
		all = append(all, time.Duration(n+r.Int64N(step))*tick)
	}
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// fireTogether arms delays at each phase of one wheel, while the timers of the earlier phases fire.
func fireTogether(t *testing.T, phases []time.Duration, delays func() []time.Duration) {
	t.Helper()
	bubble(t, func(t *testing.T, w *Wheel) {
		begin := time.Now()
		var shots []*trackedTimer
		for _, now := range phases {
			time.Sleep(time.Until(begin.Add(now)))
			for _, d := range delays() {
				shots = append(shots, armTracked(w, begin, now, d))
			}
		}
		checkFired(t, begin, shots)
		checkNoTimer(t, w)
	})
}

// fireAlone arms each delay at one phase in its own wheel, so that no other timer wakes the clock. The wheel is either
// new, or idle with all its levels since tick 0.
func fireAlone(t *testing.T, now time.Duration, delays []time.Duration, idle bool) {
	t.Helper()
	for some := range slices.Chunk(delays, 1000) { // for the memory of the wheels
		synctest.Test(t, func(t *testing.T) {
			begin := time.Now()
			var wheels []*Wheel
			for range some {
				w := New(Options{})
				defer w.Close()
				wheels = append(wheels, w)
				if idle {
					far := NewTimer(func() { t.Error("a cancelled timer fired") })
					w.Schedule(far, math.MaxInt64)
					w.Cancel(far)
				}
			}
			time.Sleep(now)
			var shots []*trackedTimer
			for i, d := range some {
				shots = append(shots, armTracked(wheels[i], begin, now, d))
			}
			checkFired(t, begin, shots)
			for _, w := range wheels {
				checkNoTimer(t, w)
			}
		})
	}
}

// Every delay from zero to twice a level's span fires once, at its tick.
func TestFiresAtEveryDelay(t *testing.T) {
	r := kit.Rand(t)
	for level, step := range []int64{1, 1, 1, int64(delayStep())} {
		t.Run(fmt.Sprintf("level=%d", level), func(t *testing.T) {
			fireTogether(t, phases(r, level), func() []time.Duration { return delays(r, level, step) })
		})
	}
}

// Every delay fires once, at its tick, when no other timer wakes the clock.
func TestFiresAtEveryDelayAlone(t *testing.T) {
	r := kit.Rand(t)
	for level, step := range []int64{1, 1, int64(delayStep())} {
		for _, idle := range []bool{false, true} {
			t.Run(fmt.Sprintf("level=%d/idle=%v", level, idle), func(t *testing.T) {
				for _, now := range phases(r, level) {
					fireAlone(t, now, delays(r, level, step), idle)
				}
			})
		}
	}
}

// Timers fire on time at the boundaries of all levels up to the one that spans 15 days, alone and among others.
// Boundaries count both from tick 0 and from the time of arming.
func TestFiresAtEveryBorder(t *testing.T) {
	r := kit.Rand(t)
	for level := range 7 {
		t.Run(fmt.Sprintf("phases of level=%d", level), func(t *testing.T) {
			all := phases(r, level)
			fireTogether(t, all, func() []time.Duration { return borders(all) })
			for _, now := range all {
				fireAlone(t, now, borders([]time.Duration{now}), false)
				fireAlone(t, now, borders([]time.Duration{now}), true)
			}
		})
	}
}

// borders returns the delays that end within one tick of a level boundary, counted from tick 0 or from one of the given
// arming times.
func borders(armed []time.Duration) []time.Duration {
	var all []time.Duration
	for level := range 7 {
		for _, border := range []int64{span(level), 2 * span(level), span(level) + span(max(level-2, 0))} {
			for n := border - 1; n <= border+1; n++ {
				d := time.Duration(n) * tick
				all = append(all, d)
				for _, now := range armed {
					all = append(all, max(d-now, 0))
				}
			}
		}
	}
	return all
}
