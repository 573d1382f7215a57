package state_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// reminding sets a timer for a day after each record.
func reminding(p *state.Processor) {
	reminder := state.Timer[int64]{Name: "reminder"}
	reminder.Handle(p, printDue)
	events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
		reminder.Set(tx, e.Key, e.Time.Add(day), 0)
		return nil
	})
}

// P3: an hour after the backlog of an outage, the clock has caught up, also across a restart. Later timers are on time.
func TestIdleTimeAfterAnOutage(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.sendAt("a", 1, time.Now())
		kit.Advance(3 * day)
		p := r.start(reminding)
		kit.Advance(30 * time.Minute)
		p.stop()
		r.start(reminding)
		kit.Advance(29 * time.Minute)
		r.wantOut()
		kit.Advance(2 * time.Minute)
		r.wantOut("timer a 00:00")
	})
}

// P3: the clock stays as far behind as the last record was when it was produced, so a file that was imported yesterday can be continued.
func TestIdleTimeAfterOldEvents(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.sendAt("a", 1, time.Now().Add(-10*day))
		kit.Advance(5 * time.Hour)
		r.start(reminding)
		kit.Advance(19*time.Hour - time.Minute)
		r.wantOut()
		kit.Advance(2 * time.Minute)
		r.wantOut("timer a 00:00")
	})
}

// P3: an import whose Timestamps are old stays exact if it pauses for some minutes.
func TestImportThatPauses(t *testing.T) {
	everywhere(t, func(r *rig) {
		rows := eachMinute(180)
		for minute := range rows {
			rows[minute].Timestamp = atMinute(minute)
		}
		p := r.start(windowing(hourly))
		streamtest.ProduceRecords(r, r.eng, events.Topic, rows[:70]...)
		kit.Advance(20 * time.Minute)
		streamtest.ProduceRecords(r, r.eng, events.Topic, rows[70:]...)
		p.drain()
		kit.Eq(r, "billed", r.billed(), 180)
	})
}

// A key that an Update writes lasts for Keep, however far the processor's clock is behind. That of a handler waits for the clock.
func TestKeyOfAnUpdateExpiresByTheWallClock(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Idle = -1
		r.sendAt("seen", 1, yesterday)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				recent.Put(tx, e.Key, 1)
				return nil
			})
		})
		r.settle()
		p.mustUpdate(func(tx *state.Tx) { recent.Put(tx, "code", 7) })
		kit.Advance(recent.Keep - time.Second)
		p.wantTable(recent, "code:7 seen:1")
		kit.Advance(time.Second)
		p.wantTable(recent, "seen:1")
	})
}

// The time of a stall is no idle time, since producers wait for the disk too. So the records that it has held up are not late.
func TestStallIsNoIdleTime(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.start(windowing(hourly))
		r.sendAt("a", 1, time.Now())
		r.settle()
		streamtest.SlowNextSync(r, r.eng, "", 2*time.Hour)
		happened := time.Now()
		streamtest.CreateTopic(r, r.eng, "other", 1) // the producer waits here
		r.sendAt("a", 1, happened)
		kit.Advance(2 * time.Hour)
		r.wantOut("a 00:00-01:00 2")
	})
}
