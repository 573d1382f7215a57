package state_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// wrongClock is a wall clock with an error that a test sets.
type wrongClock struct{ ahead atomic.Int64 }

func (c *wrongClock) set(ahead time.Duration) { c.ahead.Store(int64(ahead)) }
func (c *wrongClock) now() time.Time          { return time.Now().Add(time.Duration(c.ahead.Load())) }

func countingMinutes(p *state.Processor) {
	minutes := state.Window[int64]{Name: "minutes", Size: time.Minute}
	events.Handle(p, func(ctx ctxType, tx *state.Tx, r record) error {
		minutes.Add(tx, r.Key, r.Time, func(n *int64) { *n++ })
		return addToSum(ctx, tx, r)
	})
	minutes.Handle(p, nil)
}

// startBehind leaves a backlog of 10 records, and restarts the engine and the processor with a clock that is two hours behind.
func (r *rig) startBehind(clock *wrongClock, program func(*state.Processor), downtime time.Duration) *instance {
	disk := vfs.NewSim(1)
	r.openOn(disk, stream.Options{})
	r.config.Topic.Partitions = 5
	in := r.start(program)
	kit.Check(r, in.Wait(r.Context(), r.send("k0", 0)))
	in.stop()
	kit.Advance(downtime)
	for i := range int32(10) {
		r.sendTo(nil, i%5, eventRecord("k0", 1, time.Time{}))
	}
	kit.Check(r, r.eng.Close())

	clock.set(-2 * time.Hour)
	r.openOn(disk, stream.Options{WallClock: clock.now})
	return r.start(program)
}

// A backlog waits for the correction of a wall clock that is behind.
func TestStartWithTheClockBehind(t *testing.T) {
	for name, program := range map[string]func(*state.Processor){"table": summing, "window": countingMinutes} {
		for _, downtime := range []time.Duration{0, 3 * time.Hour} { // after the second, only the engine knows a later time
			t.Run(fmt.Sprint(name, " after ", downtime), func(t *testing.T) {
				onEngine(t, func(r *rig) {
					var clock wrongClock
					in := r.startBehind(&clock, program, downtime)
					kit.Advance(2 * time.Minute)
					m := r.metrics()
					kit.Contains(r, fmt.Sprint(m.Err, m.StuckErr), "wall clock")

					clock.set(0)
					kit.Advance(10 * time.Second)
					in.wantSums("k0:10")
					m = r.metrics()
					kit.Eq(r, "dead, late and errors", fmt.Sprint(m.Dead, m.Late, m.Err, m.StuckErr), "0 0 <nil> <nil>")
				})
			})
		}
	}
}

// That also holds for a processor's first start, after a close or a kill, and after a further restart with the wrong clock.
func TestFirstStartWithTheClockBehind(t *testing.T) {
	for _, isKilled := range []bool{false, true} {
		t.Run(fmt.Sprint("killed: ", isKilled), func(t *testing.T) {
			onEngine(t, func(r *rig) {
				disk := vfs.NewSim(1)
				r.openOn(disk, stream.Options{})
				r.sendMany(10, 1)
				if isKilled {
					kit.Advance(time.Minute)
					disk = disk.Snapshot().Crash()
				}
				var clock wrongClock
				clock.set(-2 * time.Hour)
				for range 2 {
					kit.Check(r, r.eng.Close())
					r.openOn(disk, stream.Options{WallClock: clock.now})
					r.send("k0", 1)
				}

				in := r.start(summing)
				kit.Advance(2 * time.Minute)
				clock.set(0)
				r.settle()
				in.wantSums("k0:12")
			})
		})
	}
}

// Without a correction, the whole backlog waits only once.
func TestWaitForTheClockIsBounded(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.startBehind(new(wrongClock), summing, 0)
		kit.Advance(14 * time.Minute)
		kit.Eq(r, "dead letters", r.metrics().Dead, 0)
		kit.Advance(2 * time.Minute)
		kit.Eq(r, "dead letters", r.metrics().Dead, 10)
	})
}

// A clock that a wrong wall clock has moved into the future is reported. With windows, the input then waits instead of being late.
func TestClockInTheFuture(t *testing.T) {
	for want, program := range map[string]func(*state.Processor){"ann:3": summing, "ann:2": countingMinutes} {
		t.Run(want, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				var clock wrongClock
				r.openOn(vfs.NewSim(1), stream.Options{WallClock: clock.now})
				in := r.start(program)
				for _, ahead := range []time.Duration{0, 30 * day, 0} {
					clock.set(ahead)
					r.send("ann", 1)
					kit.Advance(2 * time.Minute)
				}
				kit.Eq(r, "errors in the log", r.log.Count("the wall clock has gone back"), 1)
				for range 2 {
					in.wantSums(want)
					in.mustUpdate(func(tx *state.Tx) { blobs.Put(tx, "update", nil) })
					kit.Eq(r, "late records", r.metrics().Late, 0)
					kit.Contains(r, fmt.Sprint(r.metrics().Err), "is ahead of the wall clock")
					in.stop()
					in = r.start(program)
					kit.Advance(time.Hour)
				}
			})
		})
	}
}

// A machine boots nine hours ahead, and is corrected after half a minute.
func TestNoClockWait(t *testing.T) {
	for isSet, want := range map[bool]string{false: "ann:1", true: "ann:2"} {
		inBubble(t, false, func(r *rig) {
			var clock wrongClock
			clock.set(9 * time.Hour)
			r.openOn(vfs.NewSim(1), stream.Options{WallClock: clock.now})
			r.config.NoClockWait = isSet
			in := r.start(countingMinutes)
			r.send("ann", 1)
			kit.Advance(30 * time.Second)
			clock.set(0)
			r.send("ann", 1)
			kit.Advance(time.Minute)
			in.wantSums(want)
			kit.Eq(r, "a logged error names the option", r.log.Count("NoClockWait") > 0, !isSet)
		})
	}
}

// A record from 1970 makes a periodic timer fire for all the years in between. An ordinary pause causes no warning.
func TestWarningOfATimerThatRepeats(t *testing.T) {
	for first, want := range map[time.Time]int{time.UnixMilli(1): 1, epoch.Add(-30 * day): 0} {
		inBubble(t, false, func(r *rig) {
			tick := state.Timer[int]{Name: "tick"}
			r.sendAt("ann", 1, first)
			r.sendAt("bob", 1, epoch)
			r.start(func(p *state.Processor) {
				events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
					tick.Set(tx, e.Key, e.Time.Add(time.Hour), 3)
					return nil
				})
				tick.Handle(p, func(_ ctxType, tx *state.Tx, due state.Due[int]) error {
					if due.Value > 0 {
						tick.Set(tx, due.Key, due.At.Add(time.Hour), due.Value-1)
					}
					return nil
				})
			})
			r.settle()
			kit.Eq(r, "warnings", r.log.Count("repeats=26296"), want)
		})
	}
}
