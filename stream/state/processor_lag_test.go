package state_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

var minutely = state.Window[int64]{Name: "minutely", Size: time.Minute, Grace: -1}

// P6: sorted rows that are produced while the processor runs are not late, although the partitions' batches arrive apart.
func TestImportWhileRunning(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		const rows, partitions, perRound = 20_000, 8, 4000
		r.config.Topic.Partitions = partitions
		p := r.start(windowing(minutely))
		r.settle()
		producer := kit.Must(r.eng.NewProducer(r.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(r)
		for first := 0; first < rows; first += perRound {
			for partition := range partitions {
				for i := first + partition; i < first+perRound; i += partitions {
					at := yesterday.Add(time.Duration(i) * time.Second)
					row := eventRecord("a", 1, at)
					row.Topic, row.Partition = events.Topic, int32(partition)
					row.Timestamp = at
					producer.Produce(r.Context(), &row, nil)
				}
				kit.Check(r, producer.Flush(r.Context()))
				kit.Advance(40 * time.Millisecond)
			}
		}
		p.drain()
		kit.Eq(r, "billed", r.billed(), rows)
	})
}

// P6: a processor may start between two batches of an import, although their Timestamps do not show that they are fresh.
func TestStartDuringAnImport(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		sendBatch := func(partition int32) {
			for minute, row := range eachMinute(10) {
				row.Timestamp = atMinute(minute)
				r.sendTo(nil, partition, row)
			}
		}
		sendBatch(0)
		p := r.start(windowing(minutely))
		kit.Advance(400 * time.Millisecond)
		sendBatch(1)
		p.drain()
		kit.Eq(r, "billed", r.billed(), 20)
	})
}

// An empty partition costs a finished backlog one moment, a caller that waits for an old record a glance, and live traffic nothing.
func TestOnlyImportsWait(t *testing.T) {
	onEngine(t, func(r *rig) {
		within := func(what string, limit time.Duration, work func()) {
			began := time.Now()
			work()
			if time.Since(began) > limit {
				r.Fatalf("%s has taken %v", what, time.Since(began))
			}
		}
		r.fill(0, 5000, 5000, 0)
		kit.Advance(time.Second)
		p := r.start(windowing(minutely))
		within("the backlog", 550*time.Millisecond, func() { kit.Check(r, p.CatchUp(r.Context())) })
		within("two old records", 50*time.Millisecond, func() {
			r.sendAt("a", 1, atMinute(65))
			kit.Check(r, p.Wait(r.Context(), r.sendAt("b", 1, atMinute(70))))
		})
		within("one that makes nothing due", 10*time.Millisecond, func() {
			r.sendAt("a", 1, atMinute(70).Add(time.Second))
			kit.Check(r, p.CatchUp(r.Context()))
		})
		within("a live record", 10*time.Millisecond, func() {
			r.sendAt("a", 1, time.Now())
			kit.Check(r, p.CatchUp(r.Context()))
		})
		kit.Eq(r, "billed", r.billed(), 10_003)
	})
}

// P7: a quiet partition delays a result by MaxDelay, also across a restart, and the metrics name it meanwhile.
func TestMaxDelayOfAQuietPartition(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		program := func(p *state.Processor) {
			lagging := events
			lagging.MaxDelay = 10 * time.Minute
			lagging.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				minutely.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
				return nil
			})
			minutely.Handle(p, printWindow)
		}
		p := r.start(program)
		r.sendTo(nil, 1, eventRecord("a", 1, epoch))
		kit.Advance(2 * time.Minute)
		r.sendTo(nil, 0, eventRecord("a", 2, epoch.Add(30*time.Second)))
		r.sendTo(nil, 0, eventRecord("a", 4, time.Now()))
		ctx, cancel := context.WithTimeout(r.Context(), 8*time.Minute)
		defer cancel()
		kit.Says(r, p.CatchUp(ctx), context.DeadlineExceeded, "events-1 or for the end of its MaxDelay")
		r.wantOut()
		m := r.metrics()
		kit.Eq(r, "held by", fmt.Sprint(m.Holding, m.Awaited), "[events-1] [events-1]")
		kit.Eq(r, "input", m.Inputs[events.Topic], stream.InputMetrics{Newest: m.Clock, Behind: 30 * time.Second, Slowest: 1})
		kit.Advance(61 * time.Second)
		r.wantOut("a 00:00-00:01 3")

		p.stop()
		kit.Advance(time.Hour)
		r.sendTo(nil, 0, eventRecord("a", 0, time.Now()))
		r.start(program)
		kit.Advance(50 * time.Second) // the source has been down too
		r.sendTo(nil, 1, eventRecord("a", 8, epoch.Add(2*time.Minute)))
		kit.Advance(20 * time.Second)
		r.wantOut("a 00:00-00:01 3", "a 00:02-00:03 12")
		kit.Eq(r, "held by", r.metrics().Holding, nil)
	})
}

// The message of a late record says if the clock has advanced by itself, also after a restart.
func TestLateAfterIdle(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.sendAt("a", 1, yesterday)
		p := r.start(windowing(hourly))
		kit.Advance(2 * time.Hour)
		p.stop()
		r.sendAt("a", 1, atMinute(1))
		r.start(windowing(hourly))
		r.settle()
		kit.Contains(r, errorHeader(r.read("p.late")[0], "message"), "T01:05:00", "events-0 offset 0", "advanced by itself")
	})
}

func TestInvalidDelays(t *testing.T) {
	onEngine(t, func(r *rig) {
		err := r.start(func(p *state.Processor) {
			state.Input[event]{Topic: "events", MaxDelay: -1}.Handle(p, addToSum)
			state.Timer[int64]{Name: "t", Grace: time.Microsecond}.Handle(p, printDue)
		}).wait()
		kit.Says(r, err, stream.ErrInvalidConfig, "MaxDelay of input events")
		kit.Says(r, err, stream.ErrInvalidConfig, "timer t has a Grace")
	})
}

func printDue(_ ctxType, tx *state.Tx, due state.Due[int64]) error {
	out.Produce(tx, "", fmt.Sprintf("timer %s %s", due.Key, clockTime(due.At)[:5]))
	return nil
}

func TestTimerWithGrace(t *testing.T) {
	onEngine(t, func(r *rig) {
		deadline := state.Timer[int64]{Name: "deadline", Grace: 5 * time.Minute}
		r.start(func(p *state.Processor) {
			deadline.Handle(p, printDue)
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				if e.Value.N == 0 {
					deadline.Stop(tx, e.Key)
				} else {
					deadline.Set(tx, e.Key, e.Time.Add(10*time.Minute), 0)
				}
				return nil
			})
		})
		r.sendAt("a", 1, atMinute(0))
		r.sendAt("b", 1, atMinute(0))
		r.sendAt("c", 1, atMinute(14))
		r.sendAt("a", 0, atMinute(9))
		r.sendAt("d", 1, atMinute(15))
		r.settle()
		r.wantOut("timer b 00:10")
	})
}

// The records behind a timer that waits for a partition go on as soon as an Update stops the timer.
func TestUpdateEndsAWait(t *testing.T) {
	onEngine(t, func(r *rig) {
		timer := state.Timer[int64]{Name: "t"}
		p := r.start(func(p *state.Processor) {
			summing(p)
			state.Input[event]{Topic: "quiet", MaxDelay: day}.Handle(p, addToSum)
			timer.Handle(p, printDue)
		})
		p.mustUpdate(func(tx *state.Tx) { timer.Set(tx, "a", tx.Now(), 0) })
		r.send("a", 1)
		kit.Advance(time.Minute)
		p.wantSums("")
		p.mustUpdate(func(tx *state.Tx) { timer.Stop(tx, "a") })
		kit.Advance(time.Second)
		p.wantSums("a:1")
	})
}
