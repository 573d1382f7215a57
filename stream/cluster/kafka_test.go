package cluster_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// franz returns a plain franz-go client of the real cluster.
func franz(t testing.TB, opts ...kgo.Opt) *kgo.Client {
	cl := testkit.Must(kgo.NewClient(append(opts, kgo.SeedBrokers(kafka.Addrs...))...))(t)
	t.Cleanup(cl.Close)
	return cl
}

// awaitReplicas waits until every partition has all its replicas in sync.
func awaitReplicas(t *testing.T) {
	cl := franz(t)
	eventually(t, "the replicas are in sync", func() bool {
		for _, topic := range testkit.Must(kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), cl))(t).Topics {
			for _, p := range topic.Partitions {
				if len(p.ISR) < len(p.Replicas) {
					return false
				}
			}
		}
		return true
	})
}

// Producers go on, and sequences stay, when Kafka has forgotten their ids. No group holds anything that could expire.
func TestLongRest(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, r := t.Context(), &stream.Record{Topic: "t", Sequence: 7}
		create(t, c, "t", 1)
		var loseNextID atomic.Bool
		lossy := connectLossy(t, &streamtest.KafkaBroker{Addr: kafka.Addrs[0], Dial: new(net.Dialer).DialContext},
			func(key int32) bool { return key == int32(kmsg.InitProducerID) && loseNextID.Swap(false) })
		p := newProducer(t, lossy, stream.ProducerConfig{TransactionalID: "idle"})
		older := newProducer(t, c, stream.ProducerConfig{Name: "idle"})
		testkit.Must(newProducer(t, c, stream.ProducerConfig{Name: "idle"}).ProduceSync(ctx, r))(t)
		eventually(t, "the ids expire", func() bool {
			return txnOf(t, c, "idle").State == "" && txnOf(t, c, "runnel.name.idle").State == ""
		})
		testkit.Eq(t, "groups", len(testkit.Must(c.Admin().Groups(ctx))(t)), 0)
		testkit.Eq(t, "duplicate", testkit.Must(older.ProduceSync(ctx, r))(t).Duplicate, true)
		loseNextID.Store(true) // the retry must not look like a fenced producer
		tx := testkit.Must(p.Begin(ctx))(t)
		testkit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
		testkit.Check(t, tx.Commit(ctx))
	})
}

// A group of the KIP-848 protocol is described, and a consumer shares its partitions.
func TestNewGroupProtocol(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 2)
		franz(t, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.ServerSideBalancer())
		eventually(t, "the group is described", func() bool {
			gs, err := c.Admin().Groups(t.Context(), "g")
			return err == nil && gs[0].Assignor == "uniform" && len(gs[0].Lag) == 2
		})
		share(t, 1, newConsumer(t, c, memberConfig()))
	})
}

// BenchmarkProduce compares this package with franz-go alone: 100-byte records, 3 partitions, acks=all, uncompressed.
func BenchmarkProduce(b *testing.B) {
	if kafka == nil {
		b.Skip("needs -kafka")
	}
	ctx, c, value := context.Background(), connect(b, kafka.Addrs, cluster.Options{}), make([]byte, 100)
	testkit.Must(c.Admin().EnsureTopic(ctx, "bench", stream.TopicConfig{Partitions: 3}))(b)
	p, cl := newProducer(b, c, stream.ProducerConfig{}), franz(b, kgo.ProducerBatchCompression(kgo.NoCompression()))
	check := func(err error) {
		if err != nil {
			b.Error(err)
		}
	}
	for range 4 { // alternating, because the broker warms up
		b.Run("cluster", func(b *testing.B) {
			done := func(_ stream.Receipt, err error) { check(err) }
			for range b.N {
				p.Produce(ctx, &stream.Record{Topic: "bench", Value: value}, done)
			}
			check(p.Flush(ctx))
		})
		b.Run("franz-go", func(b *testing.B) {
			done := func(_ *kgo.Record, err error) { check(err) }
			for range b.N {
				cl.Produce(ctx, &kgo.Record{Topic: "bench", Value: value}, done)
			}
			check(cl.Flush(ctx))
		})
	}
}
