package cluster_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// Headers count towards MaxBytes with the memory that they take, in a poll and in a slice that Batches gathers.
func TestMaxBytesCountsHeaders(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{})
		record := stream.Record{Topic: "t", Headers: make([]stream.Header, 30_000)} // 60 kB in the log, 1.2 MB decoded
		for range 6 {
			kit.Must(p.ProduceSync(t.Context(), &record))(t)
		}
		co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest, MaxBytes: 1 << 20})
		gather(t, co, 1)
		kit.Eq(t, "records of a poll", len(kit.Must(co.Poll(t.Context(), 100))(t)), 1)
		for rs, err := range co.Batches(t.Context(), 100, time.Second) {
			kit.Check(t, err)
			kit.Eq(t, "records of a slice", len(rs), 1)
			kit.Eq(t, "headers", len(rs[0].Headers), len(record.Headers))
			break
		}
	})
}

// Records yields no further record once its context has ended, though it has fetched more.
func TestRecordsEndsWithItsContext(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 100)
		co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var errs []error
		for _, err := range co.Records(ctx) {
			errs = append(errs, err)
			cancel()
		}
		kit.Eq(t, "yielded", errs, []error{nil, context.Canceled})
		kit.Eq(t, "the next record", values(gather(t, co, 1)), numbers(1, 2))
	})
}

// With ResetLatest a member gets what was sent after NewConsumer, though it gets its partition only later.
func TestResetLatestCountsFromTheSubscription(t *testing.T) {
	t.Run("listener", func(t *testing.T) {
		everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
			create(t, c, "t", 1)
			fill(t, c, tp("t", 0), 0, 3)
			co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}, Listener: hooks{}})
			fill(t, c, tp("t", 0), 3, 6)
			kit.Eq(t, "records", values(gather(t, co, 3)), numbers(3, 6))
		})
	})
	config := stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}, ManualCommit: true, MaxPollInterval: time.Minute}
	t.Run("after an owner that commits nothing", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
			create(t, c, "t", 1)
			owner := newConsumer(t, c, config)
			fill(t, c, tp("t", 0), 0, 3)
			next := newConsumer(t, c, config)
			fill(t, c, tp("t", 0), 3, 6)
			kit.Check(t, owner.Close(t.Context()))
			kit.Eq(t, "records", values(gather(t, next, 3)), numbers(3, 6))
		})
	})
	t.Run("but not at a rebalance long afterwards", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
			create(t, c, "t", 1)
			owner, next := newConsumer(t, c, config), newConsumer(t, c, config)
			fill(t, c, tp("t", 0), 0, 3)
			for start := time.Now(); time.Since(start) < 70*time.Second; {
				kit.Must(owner.Poll(t.Context(), 10))(t)
				kit.Must(next.Poll(t.Context(), 10))(t)
			}
			kit.Check(t, owner.Close(t.Context()))
			for range 10 {
				kit.Eq(t, "old records", values(kit.Must(next.Poll(t.Context(), 10))(t)), []string{})
			}
			kit.Eq(t, "assignment", next.Assignment(), []stream.TopicPartition{tp("t", 0)})
		})
	})
}

// A response that decodes to far more than MaxBytes is not kept in memory whole.
func TestPollKeepsLittleOfALargeResponse(t *testing.T) {
	kit.Slow(t)
	inVirtualTime(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{Compression: stream.CompressionSnappy})
		record := stream.Record{Topic: "t", Headers: make([]stream.Header, 50_000)} // 2 MB when decoded
		for range 30 {
			kit.Must(p.ProduceSync(t.Context(), &record))(t)
		}
		before := kit.LiveHeap()
		co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest, MaxBytes: 1 << 20})
		gather(t, co, 1)
		if kept := kit.LiveHeap() - before; kept > 20<<20 {
			t.Errorf("the consumer keeps %d MiB", kept>>20)
		}
		kit.Eq(t, "the last offset", gather(t, co, 29)[28].Offset, 29)
	})
}

// An idle loop of Records does not keep the response that held its last record.
func TestIdleRecordsKeepNoResponse(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		if on(t, "kfake") {
			t.Skip("the fake broker keeps its last response on each connection, which would be counted")
		}
		const consumers, size = 10, 900_000
		create(t, c, "t", 1)
		kit.Must(newProducer(t, c, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: make([]byte, size)}))(t)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		before := kit.LiveHeap()
		for range consumers {
			co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest})
			go func() {
				for range co.Records(ctx) {
				}
			}()
		}
		kit.Advance(time.Second)
		if each := (kit.LiveHeap() - before) / consumers; each > size/2 {
			t.Errorf("each consumer keeps %d bytes", each)
		}
	})
}

// Aborted records stay hidden, and committed ones are shown, when their transactions span the pieces of a response.
func TestAbortedTransactionsAcrossPieces(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		var producers []stream.Producer
		for _, id := range []string{"pieces 1", "pieces 2"} {
			producers = append(producers,
				newProducer(t, c, stream.ProducerConfig{TransactionalID: id, Compression: stream.CompressionSnappy}))
		}
		padding := make([]byte, 1000) // makes each batch a compressed one, and so a piece
		var want []string
		for round := range 4 {
			txns := []stream.Txn{
				kit.Must(producers[0].Begin(t.Context()))(t), kit.Must(producers[1].Begin(t.Context()))(t),
			}
			commits := round % 2
			for i := range 4 {
				value := fmt.Sprint(round, i)
				kit.Must(txns[i%2].ProduceSync(t.Context(), &stream.Record{Topic: "t", Key: padding, Value: []byte(value)}))(t)
				if i%2 == commits {
					want = append(want, value)
				}
			}
			kit.Check(t, txns[commits].Commit(t.Context()))
			kit.Check(t, txns[1-commits].Abort(t.Context()))
		}
		kit.Eq(t, "committed records", values(drain(t, c, stream.ReadCommitted, tp("t", 0))), want)
	})
}

// A group with committed offsets starts though a leader does not tell its log end.
func TestSubscribeWhileALeaderIsUnavailable(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		kit.Check(t, c.Admin().SetOffsets(t.Context(), "g", stream.Offsets{tp("t", 0): {Offset: 1}}))
		k.ControlKey(kmsg.ListOffsets.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			return &kmsg.ListOffsetsResponse{Version: req.GetVersion(), Topics: []kmsg.ListOffsetsResponseTopic{{
				Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{ErrorCode: kerr.NotLeaderForPartition.Code}},
			}}}, nil, true
		})
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, ManualCommit: true})
		kit.Eq(t, "records", values(gather(t, co, 1)), numbers(1, 2))
	})
}
