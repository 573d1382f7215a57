package state_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func script(*state.Processor) {}

var recent = state.Table[int64]{Name: "recent", Keep: 3 * time.Minute}

// P5: a script leaves the clock and the keys alone while the service is down with a backlog, and also makes no later record late.
func TestScriptWhileTheServiceIsDown(t *testing.T) {
	everywhere(t, func(r *rig) {
		records := eachMinute(360)
		runScript := func(want string) {
			s := r.start(script)
			s.mustUpdate(func(tx *state.Tx) { recent.Put(tx, "a", 1) })
			kit.Advance(4 * time.Minute)
			s.wantTable(recent, want)
			s.stop()
		}
		runService := func() {
			p := r.start(windowing(hourly))
			r.settle()
			kit.Eq(r, "the clock is yesterday's", r.metrics().Clock.Before(epoch), true)
			p.stop()
		}
		runScript("") // before the service's first start
		streamtest.ProduceRecords(r, r.eng, events.Topic, records[:90]...)
		runService()

		streamtest.ProduceRecords(r, r.eng, events.Topic, records[90:200]...)
		runScript("a:1")
		kit.Contains(r, r.log.String(), "no key expires", "events-0 offset 90 has not been handled")
		runService()

		aborted := r.begin()
		r.sendTo(aborted, 0, records[0])
		kit.Check(r, aborted.Abort(r.Context()))
		runScript("")
		streamtest.ProduceRecords(r, r.eng, events.Topic, records[200:]...)
		r.start(windowing(hourly)).drain()
		kit.Eq(r, "billed", r.billed(), 360)
	})
}

// With Strict, a script expires the keys of an import no sooner than the service would.
func TestScriptAfterAnImport(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Strict = true
		r.sendAt("a", 1, yesterday)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				recent.Put(tx, e.Key, 1)
				return nil
			})
		})
		r.settle()
		p.stop()
		s := r.start(script)
		kit.Advance(2 * time.Minute)
		s.wantTable(recent, "a:1")
		kit.Advance(2 * time.Minute)
		s.wantTable(recent, "")
	})
}

func TestScriptYieldsToTheService(t *testing.T) {
	everywhere(t, func(r *rig) {
		s := r.start(script)
		s.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "a", 1) })
		for _, want := range []string{"a:2", "a:3"} {
			r.client = r.connect()
			p := r.start(summing)
			r.send("a", 1)
			kit.Advance(30 * time.Second)
			s.wantSums(want)
			kit.Is(r, s.update(func(*state.Tx) {}), state.ErrNotOwner)
			p.stop()
			kit.Advance(30 * time.Second)
			s.mustUpdate(func(*state.Tx) {})
		}
	})
}

func TestEraseBeforeUnreadInput(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.send("ann", 1)
		p := r.start(summing)
		kit.Check(r, p.CatchUp(r.Context()))
		kit.Check(r, p.Erase(r.Context(), "ann"))
		kit.Eq(r, "warnings", r.log.Count("overtake"), 0)
		p.stop()
		r.send("ann", 1)
		kit.Check(r, r.start(script).Erase(r.Context(), "ann"))
		kit.Contains(r, r.log.String(), "Erase may overtake unread input", "events-0 offset 1")
	})
}

// A program that has dropped its input expires keys once the topic is gone. After a move, the group's offset says what is unread.
func TestScriptWhoseInputHasChanged(t *testing.T) {
	onEngine(t, func(r *rig) {
		runScript := func(want string) {
			s := r.start(script)
			s.mustUpdate(func(tx *state.Tx) { recent.Put(tx, "a", 1) })
			kit.Advance(4 * time.Minute)
			s.wantTable(recent, want)
			s.stop()
		}
		r.sendMany(5, 1)
		p := r.start(summing)
		r.settle()
		p.stop()
		kit.Check(r, r.eng.Admin().DeleteTopic(r.Context(), events.Topic))
		runScript("")
		r.sendMany(2, 1)
		runScript("a:1")
		kit.Check(r, r.eng.Admin().SetOffsets(r.Context(), "p", stream.Offsets{{Topic: events.Topic}: {Offset: 2}}))
		runScript("")
	})
}

// A timer that a script sets is meant for the wall clock, as one that the service's own Update sets.
func TestTimerOfAScript(t *testing.T) {
	onEngine(t, func(r *rig) {
		timer := state.Timer[int64]{Name: "t"}
		service := func(p *state.Processor) {
			summing(p)
			timer.Handle(p, printDue)
		}
		r.sendAt("a", 1, yesterday)
		p := r.start(service)
		r.settle()
		p.stop()
		s := r.start(script)
		s.mustUpdate(func(tx *state.Tx) { timer.Set(tx, "a", tx.Now().Add(2*time.Minute), 0) })
		kit.Advance(time.Second)
		s.mustUpdate(func(tx *state.Tx) { sums.Delete(tx, "a") })
		s.stop()
		r.start(service)
		kit.Advance(3 * time.Minute)
		r.wantOut("timer a 00:02")
	})
}
