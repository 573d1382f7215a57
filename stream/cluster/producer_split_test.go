package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// hideSettings makes a fake cluster refuse to show the settings of topic t, as to a client that may only write.
func hideSettings(k *kfake.Cluster) {
	k.ControlKey(int16(kmsg.DescribeConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
		resp.Resources = []kmsg.DescribeConfigsResponseResource{{ErrorCode: kerr.TopicAuthorizationFailed.Code}}
		return resp, nil, req.(*kmsg.DescribeConfigsRequest).Resources[0].ResourceName == "t"
	})
}

// onHiddenLimit runs fn with a client that cannot see that topic t takes batches of 4096 bytes. refusals counts the
// batches that exceed that.
func onHiddenLimit(t *testing.T, fn func(t *testing.T, k *kfake.Cluster, c stream.Client, refusals *atomic.Int32)) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		config := stream.TopicConfig{Config: map[string]string{"max.message.bytes": "4096"}}
		kit.Check(t, c.Admin().CreateTopic(t.Context(), "t", config))
		hideSettings(k)
		var refusals atomic.Int32
		k.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
			// A named producer's sequences may share the request, and come first.
			for _, topic := range req.(*kmsg.ProduceRequest).Topics {
				if len(topic.Partitions[0].Records) > 4096 {
					refusals.Add(1)
				}
			}
			return nil, nil, false
		})
		fn(t, k, c, &refusals)
	})
}

func firstBatch(req kmsg.Request) batch.Batch {
	return req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records
}

// answerProduce answers a request with one batch.
func answerProduce(req kmsg.Request, p kmsg.ProduceResponseTopicPartition) (kmsg.Response, error, bool) {
	resp := req.ResponseKind().(*kmsg.ProduceResponse)
	resp.Topics = []kmsg.ProduceResponseTopic{{Topic: "t", Partitions: []kmsg.ProduceResponseTopicPartition{p}}}
	return resp, nil, true
}

// padded returns records of 100 bytes whose values count from first. A named producer's have sequences.
func padded(topic string, cfg stream.ProducerConfig, first, end int) (rs []stream.Record) {
	for i := first; i < end; i++ {
		r := stream.Record{Topic: topic, Key: make([]byte, 100), Value: []byte(strconv.Itoa(i))}
		if cfg.Name != "" {
			r.Sequence = int64(i + 1)
		}
		rs = append(rs, r)
	}
	return rs
}

// producerKinds linger, so that a call's records share batches whatever the scheduler does.
var producerKinds = map[string]stream.ProducerConfig{
	"plain":         {Linger: hang / 2},
	"transactional": {Linger: hang / 2, TransactionalID: "split"},
	"named":         {Linger: hang / 2, Name: "split"},
}

// produceAll writes records with a new producer, in a transaction if it has an id. The error is that of the commit.
func produceAll(t *testing.T, c stream.Client, cfg stream.ProducerConfig, rs []stream.Record) ([]stream.Result, error) {
	p := newProducer(t, c, cfg)
	defer p.Close(t.Context())
	if cfg.TransactionalID == "" {
		out, _ := p.ProduceAll(t.Context(), rs, nil)
		return out, nil
	}
	tx := kit.Must(p.Begin(t.Context()))(t)
	out, _ := tx.ProduceAll(t.Context(), rs, nil)
	return out, tx.Commit(t.Context())
}

// checkLog compares a topic with the results: each record without an error is at its receipt's offset, in order, and
// there are no others.
func checkLog(t *testing.T, c stream.Client, rs []stream.Record, results []stream.Result) {
	t.Helper()
	got, want := []string{}, []string{}
	for i, r := range results {
		if r.Err == nil {
			want = append(want, fmt.Sprintf("%s at %d", rs[i].Value, r.Receipt.Offset))
		}
	}
	for _, r := range drain(t, c, stream.ReadCommitted, tp(rs[0].Topic, 0)) {
		got = append(got, fmt.Sprintf("%s at %d", r.Value, r.Offset))
	}
	kit.Eq(t, "the log", got, want)
}

func failures(results []stream.Result) (indexes []int) {
	for i, r := range results {
		if r.Err != nil {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// A batch that is too large for a limit that the client cannot see is split. The next producer knows the limit.
func TestSplitsLargeBatches(t *testing.T) {
	for name, cfg := range producerKinds {
		t.Run(name, func(t *testing.T) {
			onHiddenLimit(t, func(t *testing.T, _ *kfake.Cluster, c stream.Client, refusals *atomic.Int32) {
				rs := padded("t", cfg, 0, 600)
				first := kit.Must(produceAll(t, c, cfg, rs[:300]))(t)
				kit.Eq(t, "refusals", refusals.Load(), 4) // of 33 000 bytes, a half, a quarter and an eighth
				results := append(first, kit.Must(produceAll(t, c, cfg, rs[300:]))(t)...)
				kit.Eq(t, "later refusals", refusals.Load(), 4)
				kit.Eq(t, "failures", failures(results), nil)
				checkLog(t, c, rs, results)
			})
		})
	}
}

// A record that is too large by itself fails alone. Its transaction cannot commit, and its sequence is not used up.
func TestRefusesOneLargeRecord(t *testing.T) {
	for name, cfg := range producerKinds {
		t.Run(name, func(t *testing.T) {
			onHiddenLimit(t, func(t *testing.T, _ *kfake.Cluster, c stream.Client, _ *atomic.Int32) {
				rs := padded("t", cfg, 0, 20)
				rs[7].Key = make([]byte, 5000)
				rs[19].Key = rs[7].Key
				results, err := produceAll(t, c, cfg, rs)
				kit.ErrorOf(t, "the large record", results[7].Err, stream.ErrRecordTooLarge)
				kit.Eq(t, "failures", failures(results), []int{7, 19})
				if cfg.TransactionalID != "" {
					kit.ErrorOf(t, "Commit", err, stream.ErrTxnAborted)
					results = nil
				}
				checkLog(t, c, rs, results)
				if cfg.Name != "" {
					kit.Eq(t, "sequence", kit.Must(newProducer(t, c, cfg).LastSequence(t.Context(), tp("t", 0)))(t), 19)
				}
			})
		})
	}
}

// A record is not reported as the duplicate of one that the broker has refused.
func TestRefusedRecordHasNoDuplicate(t *testing.T) {
	onHiddenLimit(t, func(t *testing.T, _ *kfake.Cluster, c stream.Client, _ *atomic.Int32) {
		cfg := producerKinds["named"]
		rs := padded("t", cfg, 0, 3)
		rs[1].Key = make([]byte, 5000)
		rs[2].Sequence = rs[1].Sequence
		results := kit.Must(produceAll(t, c, cfg, rs))(t)
		kit.ErrorOf(t, "the second of that sequence", results[2].Err, stream.ErrStorage)
		checkLog(t, c, rs, results)
	})
}

// If a piece fails, those before it keep their receipts, and later batches are written.
func TestPieceFails(t *testing.T) {
	onHiddenLimit(t, func(t *testing.T, k *kfake.Cluster, c stream.Client, _ *atomic.Int32) {
		k.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
			if firstBatch(req).BaseSequence() == 0 {
				return nil, nil, false
			}
			return answerProduce(req, kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.TopicAuthorizationFailed.Code})
		})
		p, rs := newProducer(t, c, producerKinds["plain"]), padded("t", stream.ProducerConfig{}, 0, 61)
		results, err := p.ProduceAll(t.Context(), rs[:60], nil)
		kit.ErrorOf(t, "the second piece", err, cluster.ErrAccessDenied)
		kit.Check(t, results[0].Err)
		results = append(results, kit.Must(p.ProduceAll(t.Context(), rs[60:], nil))(t)...)
		checkLog(t, c, rs, results)
		m := p.Metrics()
		kit.Eq(t, "records, failed", []any{m.Records, m.Failed}, []any{61 - len(failures(results)), len(failures(results))})
	})
}

// A batch whose first attempt is in doubt, and whose second is too large, is written once: in pieces if the first was
// lost, and otherwise not again.
func TestSplitsAfterDoubt(t *testing.T) {
	for _, doubt := range []*kerr.Error{kerr.NotLeaderForPartition, kerr.NotEnoughReplicasAfterAppend} {
		onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
			k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: doubt, Count: 1})
			attempts := 0
			k.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
				if attempts++; attempts != 2 {
					return nil, nil, false
				}
				return answerProduce(req, kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.MessageTooLarge.Code})
			})
			cfg := stream.ProducerConfig{Linger: hang / 2, Partitioner: stream.ManualPartitioner()}
			_, err := newProducer(t, c, cfg).ProduceAll(t.Context(), padded("t", cfg, 0, 10), nil)
			if doubt == kerr.NotLeaderForPartition {
				kit.Check(t, err)
			} else {
				kit.ErrorOf(t, "the batch was written", err, stream.ErrOutcomeUnknown)
			}
			kit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), numbers(0, 10))
		})
	}
}

// Records that break a rule which has just changed fail alone, whether or not the broker names them.
func TestInvalidRecordsFailAlone(t *testing.T) {
	var s scenario = func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		cfg := producerKinds["plain"]
		p, rs := newProducer(t, c, cfg), padded("t", cfg, 0, 100)
		rs[3].Key = nil
		rs[70].Key = nil
		rs[80].Key = make([]byte, 5000)
		results := kit.Must(p.ProduceAll(t.Context(), rs[:1], nil))(t)
		rules := map[string]string{"cleanup.policy": "compact", "max.message.bytes": "4096"}
		other := dial()
		kit.Check(t, other.Admin().AlterTopic(t.Context(), "t", rules))
		awaitSettings(t, other, "t")
		rest, err := p.ProduceAll(t.Context(), rs[1:], nil)
		kit.ErrorOf(t, "no key", err, stream.ErrInvalidRecord)
		results = append(results, rest...)
		kit.Eq(t, "failures", failures(results), []int{3, 70, 80})
		checkLog(t, c, rs, results)
	}
	onMoveTargets(t, s)
}

// The records that a broker names cost one request together. An index beyond the batch is ignored.
func TestBrokerNamesInvalidRecords(t *testing.T) {
	onHiddenLimit(t, func(t *testing.T, k *kfake.Cluster, c stream.Client, _ *atomic.Int32) {
		k.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
			return answerProduce(req, kmsg.ProduceResponseTopicPartition{
				ErrorCode: kerr.InvalidRecord.Code,
				ErrorRecords: []kmsg.ProduceResponseTopicPartitionErrorRecord{
					{RelativeOffset: 2}, {RelativeOffset: 5}, {RelativeOffset: 10}, {RelativeOffset: -1},
				},
			})
		})
		p, rs := newProducer(t, c, producerKinds["plain"]), padded("t", stream.ProducerConfig{}, 0, 10)
		results, err := p.ProduceAll(t.Context(), rs, nil)
		kit.Eq(t, "invalid", errors.Is(err, stream.ErrInvalidRecord), true)
		kit.Eq(t, "failures, batches", []any{failures(results), p.Metrics().Batches}, []any{[]int{2, 5}, 1})
		checkLog(t, c, rs, results)
	})
}

// testWriteOnly sends 20 000 records of 100 bytes with each kind of producer, which may not see the topic's limit.
func (b *secureBroker) testWriteOnly(t *testing.T) {
	admin := b.connect(t, cluster.Plain("admin", "right"))
	for name, cfg := range producerKinds {
		config := stream.TopicConfig{Config: map[string]string{"max.message.bytes": "262144"}}
		kit.Check(t, admin.Admin().CreateTopic(t.Context(), name, config))
		b.grantOnly(t, "app", []string{
			"Write topic " + name, "Write transactional_id split", "Write transactional_id runnel.name.split",
			"All topic _runnel_sequences",
		})
		rs := padded(name, cfg, 0, 20_000)
		results := kit.Must(produceAll(t, b.connect(t, cluster.Plain("app", "right")), cfg, rs))(t)
		kit.Eq(t, "failures", len(failures(results)), 0)
		checkLog(t, admin, rs, results)
	}
}

// A broker may apply a topic's old limit for a moment after it shows the new one. A producer of the client that has
// raised it waits for that, but not for ever.
func TestProducerWaitsForARaisedLimit(t *testing.T) {
	for refusals, want := range map[int]error{3: nil, -1: stream.ErrRecordTooLarge} {
		onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
			kit.Check(t, c.Admin().AlterTopic(t.Context(), "t", map[string]string{"max.message.bytes": "5000000"}))
			k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.MessageTooLarge, Count: refusals})
			_, err := newProducer(t, c, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: "t"})
			kit.ErrorOf(t, "ProduceSync", err, want)
		})
	}
}

// The error of a failed transaction names the record that was too large. A batch that it cancels must not be split for that, because a
// request may still be about to send the batch's memory.
func TestCanceledBatchIsNotSplit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), streamtest.Kafka(t)
		create(t, b.Engine, "t", 2)
		var connectTime atomic.Int64
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			time.Sleep(time.Duration(connectTime.Swap(0)))
			return b.Dial(ctx, network, address)
		}})
		txn := kit.Must(newProducer(t, c, stream.ProducerConfig{
			TransactionalID: "id", Partitioner: stream.ManualPartitioner(), BatchSize: 1000, Linger: 5 * time.Second,
			DeliveryTimeout: 6 * time.Second,
		}).Begin(ctx))(t)
		large := stream.Record{Topic: "t", Value: make([]byte, 1000)}
		b.Refuse(t, streamtest.Match{Kind: "Produce", Times: 1}, "MESSAGE_TOO_LARGE")
		b.LoseRequest(t, streamtest.Match{Kind: "Produce", Times: 1, If: func(streamtest.Request) bool {
			connectTime.CompareAndSwap(0, int64(7*time.Second))
			return true
		}})

		txn.Produce(ctx, &stream.Record{Topic: "t", Partition: 1}, nil) // it times out first, and so ends the transaction
		time.Sleep(time.Second)
		txn.Produce(ctx, &large, nil) // it is refused
		txn.Produce(ctx, &large, nil) // its retry waits for a connection
		time.Sleep(20 * time.Second)
		connectTime.Store(0)
		kit.Check(t, txn.Abort(ctx))
		kit.Eq(t, "committed records", len(drain(t, b.Engine, stream.ReadCommitted, tp("t", 0))), 0)
	})
}
