package gather

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/runnelmq/runnel/internal/test/kit" // for the flag -long
)

const syncTime = maxSyncTime

func always() bool { return true }

// timed returns how long a wait takes.
func timed(w *Waiter, c Callers) time.Duration {
	began := time.Now()
	w.Wait(c)
	return time.Since(began)
}

// The clock stands still while the leader yields, so only the number of yields can end these waits.
func TestYieldsEndInVirtualTime(t *testing.T) {
	for name, c := range map[string]struct {
		callers Callers
		yields  int
	}{
		"a single caller":                   {Callers{Expected: 1, SyncTime: syncTime}, 0},
		"a missing caller":                  {Callers{Expected: 2, SyncTime: syncTime}, maxIdleYields},
		"a slow caller and an instant sync": {Callers{Expected: 1, Slow: always}, maxSlowYields},
		"an instant sync":                   {Callers{Expected: Many, Pending: always, MinSleepLimit: time.Hour}, maxIdleYields},
	} {
		synctest.Test(t, func(t *testing.T) {
			yields := -1 // Arrived is called before the first yield, and after each
			c.callers.Arrived = func() int {
				yields++
				return 1
			}
			w := NewWaiter()
			if took := timed(&w, c.callers); took != 0 || yields != c.yields {
				t.Errorf("%s: %d yields in %v, want %d in no time", name, yields, took, c.yields)
			}
		})
	}
}

// A stall of the disk is not followed by a wait of its length.
func TestSlowSyncDoesNotLengthenTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWaiter()
		c := Callers{Expected: Many, SyncTime: time.Minute, Pending: always, Arrived: func() int { return 0 }}
		if took := timed(&w, c); took != 2*maxSyncTime {
			t.Errorf("the wait took %v", took)
		}
	})
}

func TestWakeEndsTheSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWaiter()
		var arrived atomic.Int32
		time.AfterFunc(syncTime/2, func() {
			arrived.Store(Many)
			w.Wake()
		})
		w.Wake() // one that is left over from an earlier wait
		took := timed(&w, Callers{
			Expected: Many, SyncTime: syncTime,
			Arrived: func() int { return int(arrived.Load()) },
			Pending: func() bool { return arrived.Load() < Many },
		})
		if took != syncTime/2 {
			t.Errorf("the wait took %v", took)
		}
	})
}

// A leader whose callers may stay away sleeps ever more rarely while they do.
func TestSleepsInVainBecomeRare(t *testing.T) {
	for mayStayAway, want := range map[bool][]int{false: {0, 1, 2, 3, 4, 5, 6, 7}, true: {0, 1, 3, 7}} {
		synctest.Test(t, func(t *testing.T) {
			w := NewWaiter()
			c := Callers{
				Expected: Many, SyncTime: syncTime, Pending: always, MayStayAway: mayStayAway,
				Arrived: func() int { return 0 },
			}
			var slept []int
			for i := range 8 {
				if timed(&w, c) == 2*syncTime {
					slept = append(slept, i)
				}
			}
			if !slices.Equal(slept, want) {
				t.Errorf("MayStayAway %t: it slept in the waits %v, want %v", mayStayAway, slept, want)
			}
		})
	}
}

// After a few yields the leader sleeps until a slow caller has come. If that takes too long again and again, as in the long rounds
// of a queue with a backlog, it sleeps ever more rarely.
func TestSleepForASlowCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWaiter()
		var hasCome atomic.Bool
		time.AfterFunc(syncTime/2, func() {
			hasCome.Store(true)
			w.Wake()
		})
		yields := -1
		c := Callers{Expected: 1, SyncTime: syncTime, Slow: func() bool { return !hasCome.Load() }}
		c.Arrived = func() int {
			yields++
			return 1
		}
		if took := timed(&w, c); took != syncTime/2 || yields != maxIdleYields {
			t.Errorf("the wait took %v and %d yields", took, yields)
		}

		hasCome.Store(false)
		var slept []int
		for i := range 8 {
			if timed(&w, c) > 0 {
				slept = append(slept, i)
			}
		}
		if want := []int{0, 1, 3, 7}; !slices.Equal(slept, want) {
			t.Errorf("it slept in the waits %v, want %v", slept, want)
		}

		c.Expected, c.Pending = Many, always
		if took := timed(&w, c); took != 2*syncTime {
			t.Errorf("the next wait for many callers took %v", took)
		}
	})
}
