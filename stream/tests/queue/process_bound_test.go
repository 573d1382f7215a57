package queue_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// startCopying runs a Process that copies each record of "jobs" to some topics. It returns the number of the function's calls.
func (r *queueRig) startCopying(producer stream.ProducerConfig, outputs ...string) (calls *atomic.Int64, stop func()) {
	for _, topic := range outputs {
		rig.Create(r.t, r.direct(), topic, 1)
	}
	calls = new(atomic.Int64)
	producer.TransactionalID = "p"
	config := stream.ProcessConfig{
		Producer: producer, Consumer: stream.ConsumerConfig{Group: "p", Topics: []string{"jobs"}, Reset: stream.ResetEarliest},
	}
	ctx, cancel := context.WithCancel(r.ctx)
	var running sync.WaitGroup
	c := r.client()
	running.Go(func() {
		kit.Is(r.t, c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			calls.Add(1)
			for _, topic := range outputs {
				if _, err := tx.ProduceSync(ctx, &stream.Record{Topic: topic, Value: rs[0].Value}); err != nil {
					return err
				}
			}
			return nil
		}), context.Canceled)
	})
	return calls, func() {
		cancel()
		running.Wait()
	}
}

// Process begins no transaction while it waits for room, so it fills no other output with aborted records.
func TestProcessWaitsForRoomOutsideOfATransaction(t *testing.T) {
	for name, producer := range map[string]stream.ProducerConfig{
		"defaults": {}, "short transactions": {TransactionTimeout: 3 * time.Second}, "FailWhenFull": {FailWhenFull: true},
	} {
		t.Run(name, func(t *testing.T) {
			withRunnelRig(t, boundsNoTopic, 0, func(t *testing.T, r *queueRig) {
				calls, stop := r.startCopying(producer, "free", "full")
				defer stop()
				lift := streamtest.FillTopic(t, r.eng, "full")
				r.ok(r.tryJob("a"))
				kit.Advance(6 * time.Minute)
				kit.Eq(t, "calls", calls.Load(), 1)

				lift()
				kit.Advance(2 * time.Second)
				streamtest.RequireValues(t, streamtest.ReadAll(t, r.eng, "free"), "a")
				streamtest.RequireValues(t, streamtest.ReadAll(t, r.eng, "full"), "a")
				kit.Eq(t, "calls", calls.Load(), 2)
			})
		})
	}
}

// A turn in one output keeps while Process waits in the line of another. Otherwise it could go back and forth between them for ever.
func TestProcessGetsTurnsInTwoOutputs(t *testing.T) {
	withRunnelRig(t, boundsNoTopic, 0, func(t *testing.T, r *queueRig) {
		calls, stop := r.startCopying(stream.ProducerConfig{FailWhenFull: true}, "a", "b")
		defer stop()
		liftA, liftB := streamtest.FillTopic(t, r.eng, "a"), streamtest.FillTopic(t, r.eng, "b")
		r.ok(r.tryJob("first"))
		kit.Advance(10 * time.Second)
		liftA()
		kit.Advance(10 * time.Second)
		streamtest.FillTopic(t, r.eng, "a")
		liftB()
		kit.Advance(10 * time.Second)
		kit.Eq(t, "calls", calls.Load(), 3)

		r.ok(r.tryJob("second")) // the turn is used up
		kit.Advance(10 * time.Second)
		streamtest.RequireValues(t, streamtest.ReadAll(t, r.eng, "a"), "first")
	})
}

// A partition whose own output has room goes on, even if it was once refused: in one transaction with another, or by an output of its own.
func TestProcessGoesOnBesideAStuckPartition(t *testing.T) {
	for name, wasFull := range map[string]bool{"refused together": false, "refused by its own output": true} {
		t.Run(name, func(t *testing.T) {
			withRunnelRig(t, boundsNoTopic, 0, func(t *testing.T, r *queueRig) {
				outputs := []string{"stuck", "healthy"}
				rig.Create(t, r.direct(), "in", 2)
				for _, topic := range outputs {
					rig.Create(t, r.direct(), topic, 1)
				}
				streamtest.FillTopic(t, r.eng, "stuck")
				lift := func() {}
				if wasFull {
					lift = streamtest.FillTopic(t, r.eng, "healthy")
				}
				p := kit.Must(r.eng.NewProducer(r.ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
				send := func(count int) {
					for i := range 2 * count {
						kit.Must(p.ProduceSync(r.ctx, &stream.Record{Topic: "in", Partition: int32(i % 2)}))(t)
					}
				}
				send(1)

				config := stream.ProcessConfig{
					MaxRecords: 10, Producer: stream.ProducerConfig{TransactionalID: "p"},
					Consumer: stream.ConsumerConfig{Group: "p", Topics: []string{"in"}, Reset: stream.ResetEarliest},
				}
				ctx, cancel := context.WithCancel(r.ctx)
				var running sync.WaitGroup
				defer running.Wait()
				defer cancel()
				var calls atomic.Int64
				c := r.client()
				running.Go(func() {
					kit.Is(t, c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
						calls.Add(1)
						for _, record := range rs {
							if _, err := tx.ProduceSync(ctx, &stream.Record{Topic: outputs[record.Partition]}); err != nil {
								return err
							}
						}
						return nil
					}), context.Canceled)
				})
				kit.Advance(time.Minute)
				send(29)
				kit.Advance(time.Minute)
				lift()
				kit.Advance(5 * time.Minute)
				kit.Eq(t, "records in the output with room", len(streamtest.ReadAll(t, r.eng, "healthy")), 30)
				before := calls.Load()
				kit.Advance(5 * time.Minute)
				kit.Eq(t, "further calls", calls.Load()-before, 0)
			})
		})
	}
}
