package state_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/state"
)

var alarm = state.Timer[string]{Name: "alarm"}

func ringing(p *state.Processor) {
	alarm.Handle(p, func(_ ctxType, tx *state.Tx, due state.Due[string]) error {
		out.Produce(tx, "", fmt.Sprint(due.Key, " ", due.Value, " ", clockTime(due.At)))
		return nil
	})
}

// A key has one timer, which fires once at its last time, whether it was put off, brought forward or stopped.
func TestTimers(t *testing.T) {
	everywhere(t, func(r *rig) {
		p := r.start(ringing)
		p.mustUpdate(func(tx *state.Tx) {
			for _, key := range []string{"kept", "later", "sooner", "stopped"} {
				alarm.Set(tx, key, epoch.Add(2*time.Minute), "first")
			}
		})
		time.Sleep(10 * time.Second)
		p.mustUpdate(func(tx *state.Tx) {
			alarm.Set(tx, "later", epoch.Add(3*time.Minute), "second")
			alarm.Set(tx, "sooner", epoch.Add(time.Minute-time.Microsecond), "second")
			alarm.Stop(tx, "stopped")
			due, _ := alarm.Get(tx, "later")
			kit.Eq(r, "timer", due, state.Due[string]{Key: "later", At: epoch.Add(3 * time.Minute), Value: "second"})
		})
		time.Sleep(time.Until(epoch.Add(time.Minute - time.Millisecond)))
		r.wantOut()
		time.Sleep(time.Second)
		r.wantOut("sooner second 00:01:00")
		time.Sleep(3 * time.Minute)
		r.wantOut("sooner second 00:01:00", "kept first 00:02:00", "later second 00:03:00")
		kit.Eq(r, "records of the state", r.metrics().Keys, 0)
	})
}

// More timers than a transaction takes fire in their order, and each once, also if they were set in another.
func TestManyTimers(t *testing.T) {
	onEngine(t, func(r *rig) {
		count := kit.Size(12_000, 300_000)
		var last time.Time
		fired := 0
		p := r.start(func(p *state.Processor) {
			alarm.Handle(p, func(_ ctxType, tx *state.Tx, due state.Due[string]) error {
				fired++
				if due.At.Before(last) {
					r.Errorf("%v after %v", due.At, last)
				}
				last = due.At
				return nil
			})
		})
		random := kit.Rand(r)
		for batch := range count / 4000 {
			p.mustUpdate(func(tx *state.Tx) {
				for i := range 4000 {
					alarm.Set(tx, fmt.Sprint(batch, " ", i), epoch.Add(time.Hour+time.Duration(random.IntN(3))*time.Second), "")
				}
			})
		}
		time.Sleep(2 * time.Hour)
		r.settle()
		kit.Eq(r, "fired and left", fmt.Sprint(fired, r.metrics().Keys), fmt.Sprint(count, 0))
	})
}

// Before the first record, timers follow the wall clock, and old records can still come first.
func TestTimersBeforeTheFirstRecord(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) {
			ringing(p)
			windowing(hourly)(p)
		})
		p.mustUpdate(func(tx *state.Tx) { alarm.Set(tx, "a", tx.Now().Add(time.Second), "rings") })
		time.Sleep(2 * time.Second)
		r.wantOut("a rings 00:00:01")
		r.sendAt("a", 1, atMinute(0))
		r.settle()
		m := r.metrics()
		kit.Eq(r, "late and clock", fmt.Sprint(m.Late, m.Clock), fmt.Sprint(0, yesterday))
	})
}

// What is due and has no handler is kept and reported, is in the way of nothing else, and fires once it has one.
func TestUnhandled(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) { hourly.Handle(p, printWindow) })
		p.mustUpdate(func(tx *state.Tx) {
			alarm.Set(tx, "a", epoch.Add(time.Minute), "kept")
			hourly.Add(tx, "a", epoch, func(n *int64) { *n++ })
		})
		kit.Eq(r, "unhandled", len(r.metrics().Unhandled), 0)
		time.Sleep(61 * time.Second)
		kit.Eq(r, "unhandled", r.metrics().Unhandled, []string{"alarm"})
		time.Sleep(2 * time.Hour)
		r.settle()
		kit.Eq(r, "lines", r.log.Count(`due="timer alarm"`), 1)
		p.stop()

		r.start(ringing)
		r.settle()
		r.wantOut("a 00:00-01:00 1", "a kept 00:01:00")
	})
}

// A stuck timer that an Update stops no longer holds anything.
func TestStoppingAStuckTimer(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) {
			alarm.Handle(p, func(ctxType, *state.Tx, state.Due[string]) error { return errBroken })
		})
		p.mustUpdate(func(tx *state.Tx) { alarm.Set(tx, "a", epoch, "") })
		time.Sleep(time.Minute)
		kit.Eq(r, "stuck", r.metrics().Stuck, `timer alarm, key "a", at 2000-01-01T00:00:00Z`)
		p.mustUpdate(func(tx *state.Tx) { alarm.Stop(tx, "a") })
		r.settle()
	})
}

// A processor with nothing due writes nothing, and a test can sleep for a year.
func TestIdleProcessorWritesNothing(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		const year = 365 * day
		p := r.start(func(p *state.Processor) {
			ringing(p)
			summing(p)
		})
		r.send("a", 1)
		p.mustUpdate(func(tx *state.Tx) { alarm.Set(tx, "a", epoch.Add(kit.Size(year/12, year)), "rings") })
		r.settle()
		end := r.endOf(stateTopic)
		time.Sleep(kit.Size(year/12, year) - time.Minute)
		p.mustUpdate(func(tx *state.Tx) { sums.Get(tx, "a") })
		kit.Eq(r, "end of the state topic", r.endOf(stateTopic), end)
		time.Sleep(2 * time.Minute)
		r.wantOut("a rings " + clockTime(epoch.Add(kit.Size(year/12, year))))
	})
}

// A device whose clock is a day slow does not keep the timer of a silent one from firing.
func TestOldRecordsDoNotStopTheClock(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.start(func(p *state.Processor) {
			ringing(p)
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				alarm.Set(tx, e.Key, tx.Now().Add(10*time.Minute), "is silent")
				return nil
			})
		})
		r.send("good", 1)
		for range 22 {
			time.Sleep(30 * time.Second)
			r.sendAt("slow", 1, time.Now().Add(-day))
		}
		r.wantOut("good is silent 00:10:00")
	})
}

// A timer that an Update sets fires by the wall clock, although the last record has waited for hours. Until then, an import can pause.
func TestTimerOfAnUpdateAfterABacklog(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) {
			ringing(p)
			windowing(hourly)(p)
		})
		r.sendAt("a", 1, atMinute(0))
		time.Sleep(30 * time.Minute)
		r.sendAt("a", 2, atMinute(1))
		r.settle()
		p.mustUpdate(func(tx *state.Tx) { alarm.Set(tx, "a", epoch.Add(45*time.Minute), "rings") })
		time.Sleep(15*time.Minute + time.Second)
		r.wantOut("a 00:00-01:00 3", "a rings 00:45:00")
	})
}
