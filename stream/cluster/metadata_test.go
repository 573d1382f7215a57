package cluster_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A consumer keeps its position when a broker that lags knows neither its topic nor its offset.
func TestLaggingBroker(t *testing.T) {
	for key, code := range map[kmsg.Key]*kerr.Error{
		kmsg.Metadata: kerr.UnknownTopicOrPartition, kmsg.Fetch: kerr.OffsetOutOfRange,
	} {
		t.Run(key.Name(), func(t *testing.T) {
			onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
				co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}})
				fill(t, c, tp("t", 0), 0, 3)
				<-time.After(6 * time.Second) // MetadataMaxAge
				h := k.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Topic: "t", Err: code, Count: 1})
				kit.Eq(t, "records", values(gather(t, co, 3)), numbers(0, 3))
				kit.Eq(t, "faults", h.Hits(), 1)
			})
		})
	}
}

// A position in a deleted topic is never committed to a new topic of that name, where the group would skip records.
func TestCommitAfterTopicCreatedAgain(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, other, at := t.Context(), dial(), tp("t", 0)
		create(t, other, "t", 1)
		fill(t, other, at, 0, 2)
		cfg := memberConfig()
		cfg.Group, cfg.ManualCommit = "h", false
		co := newConsumer(t, c, cfg)
		gather(t, co, 2)
		runs := 0
		err := c.Process(ctx, copyConfig("a"), func(context.Context, stream.Txn, []stream.Record) error {
			if runs++; runs > 1 {
				return errBoom
			}
			kit.Check(t, other.Admin().DeleteTopic(ctx, "t"))
			create(t, other, "t", 1)
			fill(t, other, at, 0, 5)
			return nil
		})
		if !errors.Is(err, errBoom) {
			kit.ErrorOf(t, "Process", err, stream.ErrUnknownTopic)
		}
		if err := co.Commit(ctx); err != nil {
			kit.ErrorOf(t, "Commit", err, stream.ErrUnknownTopic)
		}
		kit.Check(t, co.Close(ctx))
		for _, group := range []string{"g", "h"} {
			o := kit.Must(newConsumer(t, c, stream.ConsumerConfig{Group: group}).Committed(ctx, at))(t)
			kit.Eq(t, "offset of "+group, o[at].Offset, 0)
		}
	})
}

// A producer with transactions can be the first to write to a topic that was created again.
func TestTransactionInTopicCreatedAgain(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		p, other := newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"}), dial()
		for range 2 {
			create(t, other, "t", 1)
			kit.Check(t, begin(t, p).Commit(t.Context()))
			kit.Check(t, other.Admin().DeleteTopic(t.Context(), "t"))
		}
	})
}

// In an outage, a call waits for a topic's metadata once, and no longer than MaxBlock or DeliveryTimeout.
func TestProduceWithoutMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 50 * time.Millisecond
		var down atomic.Bool
		c := connectLossy(t, streamtest.Kafka(t), func(int32) bool { return down.Load() })
		for _, cfg := range []stream.ProducerConfig{{MaxBlock: limit}, {DeliveryTimeout: limit}} {
			p, start := newProducer(t, c, cfg), time.Now()
			down.Store(true)
			out, _ := p.ProduceAll(t.Context(), []stream.Record{{Topic: "t"}, {Topic: "t"}}, nil)
			down.Store(false)
			kit.ErrorOf(t, "the second record", out[1].Err, stream.ErrTimeout)
			kit.Eq(t, "time", time.Since(start), limit)
		}
	})
}
