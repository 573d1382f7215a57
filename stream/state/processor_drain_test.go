package state_test

import (
	"cmp"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// CatchUp covers what was there, on a standby too, and is not held by an aborted end. It closes no window.
func TestCatchUp(t *testing.T) {
	everywhere(t, func(r *rig) {
		owner := r.start(windowing(hourly))
		kit.Check(r, owner.CatchUp(r.Context()))
		r.client = r.connect()
		standby := r.start(windowing(hourly))
		r.sendMany(5000, 1)
		kit.Check(r, standby.CatchUp(r.Context()))
		standby.wantSums("k0:5000")

		kit.Advance(10 * time.Second)
		open := r.begin()
		r.sendTo(open, 0, eventRecord("aborted", 1, epoch))
		ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
		defer cancel()
		kit.Is(r, owner.CatchUp(ctx), context.DeadlineExceeded)
		kit.Check(r, open.Abort(r.Context()))
		ctx, cancel = context.WithTimeout(r.Context(), 10*time.Second)
		defer cancel()
		kit.Check(r, owner.CatchUp(ctx))
		r.wantOut()
		kit.Is(r, standby.Drain(r.Context()), state.ErrNotOwner)
	})
}

// A Drain ends when another instance takes over while it catches up, since that one knows nothing of it.
func TestDrainOfAReplacedOwner(t *testing.T) {
	onEngine(t, func(r *rig) {
		owner := r.start(summing)
		r.settle()
		member := kit.Must(r.eng.Admin().Groups(r.Context(), "p"))(r)[0].Members[0].MemberID
		r.start(summing)
		r.settle()
		r.sendTo(r.begin(), 0, eventRecord("open", 1, epoch))
		time.AfterFunc(time.Second, func() { streamtest.Evict(r, r.eng, "p", member) })
		ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
		defer cancel()
		kit.Is(r, owner.Drain(ctx), state.ErrNotOwner)
	})
}

// A caller learns why the processor does not catch up, and that it has stopped. A Drain that is given up before has no effect.
func TestDrainOfAStuckProcessor(t *testing.T) {
	onEngine(t, func(r *rig) {
		var isFixed atomic.Bool
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, _ *state.Tx, _ record) error {
				kit.Is(r, p.Drain(ctx), stream.ErrUnsupported)
				kit.Is(r, p.CatchUp(ctx), stream.ErrUnsupported)
				if isFixed.Load() {
					return nil
				}
				return errBroken
			})
		})
		r.send("a", 1)
		ctx, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		kit.Says(r, p.Drain(ctx), context.DeadlineExceeded, "stuck on events-0 offset 0")
		isFixed.Store(true)
		kit.Advance(time.Minute)
		kit.Eq(r, "is drained", r.metrics().IsDrained, false)

		isFixed.Store(false)
		r.send("a", 1)
		time.AfterFunc(time.Minute, p.cancel)
		kit.Is(r, p.CatchUp(r.Context()), context.Canceled)
		kit.Says(r, r.start(script).Drain(r.Context()), stream.ErrInvalidConfig, "has the handlers")
	})
}

// P8: a drain fires all that is pending in order, once, also across a restart. Timers that it sets stay, and so do keys.
func TestDrain(t *testing.T) {
	everywhere(t, func(r *rig) {
		daily := state.Window[int64]{Name: "daily", Size: day, Grace: hourly.Grace}
		tick := state.Timer[int64]{Name: "tick"}
		failure := errBroken
		program := func(p *state.Processor) {
			lagging := events
			lagging.MaxDelay = day
			lagging.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				hourly.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
				tick.Set(tx, e.Key, e.Time.Add(2*time.Hour), 0)
				recent.Put(tx, e.Key, 1)
				return nil
			})
			hourly.Handle(p, func(ctx ctxType, tx *state.Tx, w sum) error {
				daily.Add(tx, w.Key, w.Start, func(n *int64) { *n += w.Value })
				return printWindow(ctx, tx, w)
			})
			tick.Handle(p, func(ctx ctxType, tx *state.Tx, due state.Due[int64]) error {
				tick.Set(tx, due.Key, due.At.Add(time.Hour), 0)
				return printDue(ctx, tx, due)
			})
			daily.Handle(p, func(ctx ctxType, tx *state.Tx, w sum) error { return cmp.Or(failure, printWindow(ctx, tx, w)) })
		}
		r.sendAt("a", 3, epoch)
		p := r.start(program)
		ctx, cancel := context.WithTimeout(r.Context(), 30*time.Second)
		defer cancel()
		kit.Says(r, p.Drain(ctx), context.DeadlineExceeded, "stuck on window daily")
		p.stop()

		failure = nil
		p = r.start(program)
		kit.Advance(30 * time.Second)
		r.wantOut("a 00:00-01:00 3", "timer a 02:00", "a 00:00-00:00 3")
		p.drain()
		r.settle()
		p.wantTable(recent, "a:1")
		p.view(func(v *state.View) {
			due, _ := tick.Get(v, "a")
			kit.Eq(r, "the next tick", clockTime(due.At), "03:00:00")
		})
		kit.Check(r, r.metrics().Err)
		kit.Eq(r, "is drained", r.metrics().IsDrained, true)
	})
}

func TestInputAfterDrain(t *testing.T) {
	onEngine(t, func(r *rig) {
		ctx, first := r.Context(), r.send("a", 1)
		p := r.start(summing)
		p.drain()
		late := r.send("a", 2)
		for range 2 {
			kit.Check(r, p.Wait(ctx, first))
			kit.Is(r, p.Wait(ctx, late), state.ErrDrained)
			kit.Says(r, p.CatchUp(ctx), state.ErrDrained, "events-0 offset 1")
			kit.Is(r, p.Drain(ctx), state.ErrDrained)
			_, err := events.Send(ctx, p.Processor, "a", event{N: 4})
			kit.Is(r, err, state.ErrDrained)
			kit.Is(r, p.update(func(tx *state.Tx) { sums.Put(tx, "a", 8) }), state.ErrDrained)
			kit.Is(r, r.metrics().Err, state.ErrDrained)
			p.wantSums("a:1")
			p.stop()
			p = r.start(summing)
		}
		kit.Check(r, p.Erase(ctx, "a"))
		p.wantSums("")
	})
}

// What the handlers of a drain send to the processor's own inputs is handled too.
func TestDrainWithFeedback(t *testing.T) {
	everywhere(t, func(r *rig) {
		daily := state.Window[int64]{Name: "daily", Size: day, Grace: time.Hour}
		streamtest.ProduceRecords(r, r.eng, events.Topic, eachMinute(62)...)
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				hourly.Add(tx, e.Key, e.Time, func(n *int64) { *n++ })
				return nil
			})
			hourly.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
				state.Output[int64]{Topic: "hours"}.ProduceAt(tx, "all", w.Value, w.Start)
				return nil
			})
			state.Input[int64]{Topic: "hours"}.Handle(p, func(_ ctxType, tx *state.Tx, hour state.Record[int64]) error {
				daily.Add(tx, hour.Key, hour.Time, func(n *int64) { *n += hour.Value })
				return nil
			})
			daily.Handle(p, printWindow)
		}).drain()
		r.wantOut("all 00:00-00:00 62")
	})
}

// A window that always opens the next makes Drain fail instead of running for ever. This processor has no inputs.
func TestEndlessDrain(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) {
			hourly.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
				hourly.Add(tx, w.Key, w.End, func(n *int64) { *n = w.Value })
				return nil
			})
		})
		p.mustUpdate(func(tx *state.Tx) { hourly.Add(tx, "a", tx.Now(), func(n *int64) { *n = 1 }) })
		kit.Says(r, p.Drain(r.Context()), stream.ErrInvalidConfig, "left windows open")
	})
}

// unsteadyClient fails each request for ends with failure while isDown is set.
type unsteadyClient struct {
	stream.Client
	isDown  *atomic.Bool
	failure error
}

func (c unsteadyClient) Admin() stream.Admin {
	return unsteadyAdmin{c.Client.Admin(), c.isDown, c.failure}
}

type unsteadyAdmin struct {
	stream.Admin
	isDown  *atomic.Bool
	failure error
}

func (a unsteadyAdmin) EndOffsets(ctx ctxType, tps ...stream.TopicPartition) (stream.Offsets, error) {
	if a.isDown.Load() {
		return nil, a.failure
	}
	return a.Admin.EndOffsets(ctx, tps...)
}

// Drain waits through an outage, wakes an idle processor, and leaves a state that release 6 refuses.
func TestDrainDuringAnOutage(t *testing.T) {
	onEngine(t, func(r *rig) {
		var isDown atomic.Bool
		r.client = unsteadyClient{r.eng, &isDown, stream.ErrTimeout}
		r.send("a", 1)
		p := r.start(windowing(hourly))
		kit.Advance(10 * time.Second)
		isDown.Store(true)
		time.AfterFunc(5*time.Second, func() { isDown.Store(false) })
		p.drain()
		r.wantOut("a 00:00-01:00 1")
		kit.Eq(r, "format", r.format(), form.TimeFormat)
	})
}

// An input that a broker does not know for a moment does not count as read.
func TestCatchUpWhileAnInputIsUnknown(t *testing.T) {
	onEngine(t, func(r *rig) {
		var isDown atomic.Bool
		r.client = unsteadyClient{r.eng, &isDown, stream.ErrUnknownTopic}
		r.send("a", 1)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				time.Sleep(20 * time.Second)
				return addToSum(ctx, tx, e)
			})
		})
		kit.Advance(time.Second)
		isDown.Store(true)
		time.AfterFunc(5*time.Second, func() { isDown.Store(false) })
		kit.Check(r, p.CatchUp(r.Context()))
		p.wantSums("a:1")
	})
}

// format returns that of the last checkpoint.
func (r *rig) format() int { return r.checkpoint().Format }

func (r *rig) checkpoint() form.Checkpoint {
	records := r.read(stateTopic)
	return kit.Must(form.ParseCheckpoint(records[len(records)-1].Value))(r)
}

// A forgotten call of Handle loses no result, whether the window is open before the drain or is opened by it.
func TestDrainWithoutAHandler(t *testing.T) {
	onEngine(t, func(r *rig) {
		daily := state.Window[int64]{Name: "daily", Size: day, Grace: hourly.Grace}
		r.sendAt("a", 1, epoch)
		for _, forgotten := range []string{"hourly", "daily", ""} {
			p := r.start(func(p *state.Processor) {
				events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
					hourly.Add(tx, e.Key, e.Time, func(n *int64) { *n++ })
					return nil
				})
				if forgotten != "hourly" {
					hourly.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
						daily.Add(tx, w.Key, w.Start, func(n *int64) { *n += w.Value })
						return nil
					})
				}
				if forgotten != "daily" {
					daily.Handle(p, printWindow)
				}
			})
			if forgotten == "" {
				p.drain()
			} else {
				kit.Says(r, p.Drain(r.Context()), stream.ErrInvalidConfig, forgotten)
			}
			p.stop()
		}
		r.wantOut("a 00:00-00:00 1")
	})
}
