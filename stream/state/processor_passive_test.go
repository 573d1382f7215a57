package state_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func script(*state.Processor) {}

var recent = state.Table[int64]{Name: "recent", Keep: 3 * time.Minute}

// runScript runs a script that puts a key, and waits until that has expired. It reports whether the key is deleted.
func (r *rig) runScript() bool {
	r.Helper()
	s := r.start(script)
	defer s.stop()
	s.mustUpdate(func(tx *state.Tx) { recent.Put(tx, "a", 1) })
	s.wantTable(recent, "a:1")
	keys := r.metrics().Keys
	kit.Advance(4 * time.Minute)
	s.wantTable(recent, "")
	return r.metrics().Keys < keys
}

// P5: a script leaves the clock alone while the service is down with a backlog, and also makes no later record late.
func TestScriptWhileTheServiceIsDown(t *testing.T) {
	everywhere(t, func(r *rig) {
		records := eachMinute(360)
		runService := func() {
			p := r.start(windowing(hourly))
			r.settle()
			kit.Eq(r, "the clock is yesterday's", r.metrics().Clock.Before(epoch), true)
			p.stop()
		}
		kit.Eq(r, "the key is deleted before the service's first start", r.runScript(), true)
		streamtest.ProduceRecords(r, r.eng, events.Topic, records[:90]...)
		runService()

		streamtest.ProduceRecords(r, r.eng, events.Topic, records[90:200]...)
		kit.Eq(r, "the key is deleted despite the backlog", r.runScript(), false)
		runService()

		r.runScript()
		streamtest.ProduceRecords(r, r.eng, events.Topic, records[200:]...)
		r.start(windowing(hourly)).drain()
		kit.Eq(r, "billed", r.billed(), 360)
	})
}

// P5: a script leaves the keys for the next file.
func TestScriptAfterAnImport(t *testing.T) {
	everywhere(t, func(r *rig) {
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
		kit.Advance(time.Hour)
		r.settle()
		s.wantTable(recent, "a:1")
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

// A timer of the service's own Update lets the clock jump to the wall clock. A script neither causes that, nor prevents it.
func TestTimerOfAScript(t *testing.T) {
	onEngine(t, func(r *rig) {
		timer := state.Timer[int64]{Name: "t"}
		service := func(p *state.Processor) {
			summing(p)
			timer.Handle(p, printDue)
		}
		set := func(tx *state.Tx) { timer.Set(tx, "a", tx.Now().Add(2*time.Minute), 0) }
		r.sendAt("a", 1, yesterday)
		p := r.start(service)
		r.settle()
		for _, want := range [][]string{nil, {"timer a 00:05"}} {
			p.stop()
			s := r.start(script)
			kit.Advance(time.Second)
			s.mustUpdate(set)
			s.stop()
			p = r.start(service)
			kit.Advance(3 * time.Minute)
			r.wantOut(want...)
			p.stop()
			p = r.start(service)
			p.mustUpdate(set)
		}
	})
}
