package interop

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/stream/streamtest"
)

const commitsAtTheStop = loses + `After it was told to stop, the service committed offset \d`

// restartedServices are those of TestTorture that differ in how they stop, or in what they do after a restart.
var restartedServices = []tortured{
	{name: "franz-go/stops-gracefully", run: leavesItsPoll(true, false)},
	{name: "franz-go/two-phase-sink", run: twoPhaseSink(), exactlyOnce: true, without: []streamtest.Fault{
		streamtest.FaultRebalance, streamtest.FaultZombie, // as in Flink, one instance owns the checkpoint
	}},
	{name: "librdkafka/stops-gracefully", program: "stopping.py commits-handled"},

	{name: "franz-go/stop-commits-poll", run: leavesItsPoll(false, false), finding: commitsAtTheStop, isInGate: true},
	{name: "franz-go/stop-commits-batch", run: leavesItsPoll(false, true), finding: commitsAtTheStop},
	{name: "librdkafka/stop-commits-poll", program: "stopping.py commits-poll", finding: commitsAtTheStop},
}

// leavesItsPoll stops between two orders. It then commits those that it has handled if isCorrect, and otherwise its whole poll. If
// isBatched, it sends no request between two orders.
func leavesItsPoll(isCorrect, isBatched bool) serviceFunc {
	return withFranz(func(stopping context.Context, c *kgo.Client) error {
		orders := c.PollFetches(stopping).Records()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(stopping), time.Minute)
		defer cancel()
		var batch []*kgo.Record
		done := 0
		for ; done < len(orders) && stopping.Err() == nil; done++ {
			if isBatched {
				time.Sleep(10 * time.Millisecond)
				batch = append(batch, kgo.SliceRecord(invoiceFor(orders[done].Value)))
			} else if err := bill(ctx, c, orders[done]); err != nil {
				return err
			}
		}
		if err := c.ProduceSync(ctx, batch...).FirstErr(); err != nil {
			return err
		}
		if isCorrect {
			orders = orders[:done]
		}
		return c.CommitRecords(ctx, orders...)
	}, manual)
}

// checkpoint has the offset after the orders that are in transactions, and the request that commits the last of those.
type checkpoint struct {
	next int64
	end  kmsg.EndTxnRequest
}

// twoPhaseSink works as the sink of Flink does: it stores each open transaction in a checkpoint before it commits it, and commits that of
// the last checkpoint after a start.
func twoPhaseSink() serviceFunc {
	var stored streamtest.State[checkpoint]
	return func(ctx context.Context, addr string) error {
		return withFranz(func(ctx context.Context, consumer *kgo.Client) error {
			orders := consumer.PollRecords(ctx, 2).Records()
			var last checkpoint
			if err := stored.View(ctx, func(c *checkpoint) { last = *c }); err != nil || len(orders) == 0 {
				return err
			}
			next := checkpoint{orders[len(orders)-1].Offset + 1, kmsg.EndTxnRequest{TransactionalID: rand.Text(), Commit: true}}
			if next.next <= last.next { // the last instance has not got as far as their offsets
				next = last
			} else if err := next.prepare(ctx, addr, orders); err != nil {
				return err
			} else if err := stored.Do(ctx, func(c *checkpoint) { *c = next }); err != nil {
				return err
			}
			resp, err := next.end.RequestWith(ctx, consumer)
			if err != nil {
				return err
			}
			// Flink only logs a transaction that has been aborted.
			if err := kerr.ErrorForCode(resp.ErrorCode); kerr.IsRetriable(err) || errors.Is(err, kerr.TransactionalIDAuthorizationFailed) {
				return err
			}
			return consumer.CommitRecords(ctx, orders...)
		}, manual)(ctx, addr)
	}
}

// prepare bills orders in the transaction of the checkpoint, and leaves that open.
func (c *checkpoint) prepare(ctx context.Context, addr string, orders []*kgo.Record) error {
	producer, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic("invoices"), kgo.TransactionalID(c.end.TransactionalID))
	if err != nil {
		return err
	}
	defer producer.Close()
	if err := errors.Join(producer.BeginTransaction(), bill(ctx, producer, orders...)); err != nil {
		return err
	}
	c.end.ProducerID, c.end.ProducerEpoch, err = producer.ProducerID(ctx)
	return err
}
