package cluster_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// leaveHanging opens a transaction in partitions of the real cluster that its coordinator knows nothing of, and returns the producer
// id. Without a name, no coordinator knows that id. With one, the id has a transaction in the topic "other", so it does not expire.
func leaveHanging(t *testing.T, c stream.Client, name string, tps ...stream.TopicPartition) int64 {
	ctx := t.Context()
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(int16(kmsg.Produce), 11) // a later one would tell the coordinator
	raw := franz(t, kgo.MaxVersions(versions))
	verify := func(value string) {
		req := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeBroker,
			Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "transaction.partition.verification.enable", Value: &value}},
		}}}
		kit.Eq(t, "error code", kit.Must(req.RequestWith(ctx, raw))(t).Resources[0].ErrorCode, 0)
	}
	verify("false")
	defer verify("true")

	config := stream.ProducerConfig{TransactionalID: name}
	if name != "" {
		config.TransactionTimeout = 10 * time.Minute
	}
	p := newProducer(t, c, config)
	t.Cleanup(func() { _ = p.Close(context.Background()) }) // it may have been fenced
	if name == "" {
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "other"}))(t)
	} else {
		kit.Must(kit.Must(p.Begin(ctx))(t).ProduceSync(ctx, &stream.Record{Topic: "other"}))(t)
	}
	var id stream.ProducerInfo
	for _, known := range kit.Must(c.Admin().Producers(ctx, tp("other", 0)))(t) {
		if known.LastTimestamp.After(id.LastTimestamp) {
			id = known
		}
	}

	var builder batch.Builder
	builder.Reset(nil)
	builder.Append(time.Now().UnixMilli(), []byte("hanging"), []byte("hanging"), nil)
	records := builder.Seal(batch.Stamp{ProducerID: id.ProducerID, ProducerEpoch: id.Epoch, Attributes: batch.AttrTransactional})
	for _, at := range tps {
		req := &kmsg.ProduceRequest{TransactionID: new("any"), Acks: -1, TimeoutMillis: 10_000, Topics: []kmsg.ProduceRequestTopic{{
			Topic: at.Topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: at.Partition, Records: records}},
		}}}
		kit.Await(t, hang, "the leader takes the record", func() bool {
			for broker := range kafka.Addrs {
				if kit.Must(req.RequestWith(ctx, raw.Broker(broker)))(t).Topics[0].Partitions[0].ErrorCode == 0 {
					return true
				}
			}
			return false
		})
	}
	return id.ProducerID
}

func TestTransactionThatItsCoordinatorLacks(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		create(t, c, "other", 1)
		create(t, c, "t", 2)
		for partition, name := range []string{"forgetful", ""} {
			at := tp("t", int32(partition))
			id := leaveHanging(t, c, name, at)
			fill(t, c, at, 0, 2)
			kit.Eq(t, "seen", len(drain(t, c, stream.ReadCommitted, at)), 0)
			kit.Check(t, c.Admin().SetOffsets(ctx, "g", stream.Offsets{at: {Offset: 0, LeaderEpoch: -1}}))
			kit.Contains(t, fmt.Sprint(kit.Must(c.Admin().Explain(ctx, "g"))(t)), fmt.Sprintf("producer %d hangs", id))

			kit.Check(t, c.Admin().AbortTransaction(ctx, at, id))
			kit.Eq(t, "seen", values(drain(t, c, stream.ReadCommitted, at)), numbers(0, 2))
			kit.Is(t, c.Admin().AbortTransaction(ctx, at, id), stream.ErrNoTxn)
		}
	})
}

// A keeper ends the hanging transactions of its queue by itself, and names those of other producers.
func TestKeeperEndsItsHangingTransactions(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*hang)
		defer cancel()
		const name = "_runnel.hangs.records"
		create(t, c, "other", 1)
		create(t, c, "jobs", 2)
		var log kit.Log
		o := cluster.Options{FullQueues: true, CacheDir: t.TempDir(), Logger: log.Logger()}
		config := stream.QueueConfig{Group: "hangs", Topics: []string{"jobs"}}
		first := connect(t, kafka.Addrs, o)
		kit.Must(first.NewQueue(ctx, config))(t)
		kit.Check(t, first.Close())

		stranger := leaveHanging(t, c, "stranger", tp("jobs", 1))
		leaveHanging(t, c, name, tp("_runnel.hangs.state", 0))
		q := kit.Must(connect(t, kafka.Addrs, o).NewQueue(ctx, config))(t)
		leaveHanging(t, c, name, tp("jobs", 0))
		fill(t, c, tp("jobs", 0), 0, 1)
		taken := kit.Must(q.Receive(ctx, 0))(t)
		kit.Eq(t, "job", string(taken[0].Value), "0")
		kit.Check(t, taken[0].Finish(ctx, nil, stream.Record{Topic: "other"}))

		kit.Await(t, hang, "the report", func() bool { return log.Count(fmt.Sprintf("partition=jobs-1 producer=%d", stranger)) == 1 })
		kit.Check(t, c.Admin().AbortTransaction(ctx, tp("jobs", 1), stranger))
	})
}

// The commit of a transaction that is only hidden from this client would succeed without its records.
func TestHiddenTransactionGetsNoMarker(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		ctx := t.Context()
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, "t", 1)
		tx := kit.Must(newProducer(t, c, stream.ProducerConfig{TransactionalID: "hidden"}).Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte("0")}))(t)
		id := kit.Must(c.Admin().Producers(ctx, tp("t", 0)))(t)[0].ProducerID
		k.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			switch r := req.(type) {
			case *kmsg.ListTransactionsRequest:
				return r.ResponseKind(), nil, true
			case *kmsg.DescribeTransactionsRequest:
				denied := kmsg.DescribeTransactionsResponseTransactionState{ErrorCode: kerr.TransactionalIDAuthorizationFailed.Code}
				resp := r.ResponseKind().(*kmsg.DescribeTransactionsResponse)
				resp.TransactionStates = append(resp.TransactionStates, denied)
				return resp, nil, r.TransactionalIDs[0] != "hidden"
			case *kmsg.WriteTxnMarkersRequest:
				t.Error("a marker was written")
			}
			return nil, nil, false
		})
		kit.Says(t, c.Admin().AbortTransaction(ctx, tp("t", 0), id), stream.ErrUnsupported, "Describe on all transactional ids")
		kit.Check(t, tx.Commit(ctx))
	})
}
