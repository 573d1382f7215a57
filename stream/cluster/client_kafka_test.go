package cluster_test

import (
	"errors"
	"maps"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// franz returns a plain franz-go client of the real cluster.
func franz(t testing.TB, opts ...kgo.Opt) *kgo.Client {
	cl := kit.Must(kgo.NewClient(append(opts, kgo.SeedBrokers(kafka.Addrs...))...))(t)
	t.Cleanup(cl.Close)
	return cl
}

// awaitReplicas waits until every partition has all its replicas in sync.
func awaitReplicas(t *testing.T) {
	cl := franz(t)
	kit.Await(t, hang, "the replicas are in sync", func() bool {
		for _, topic := range kit.Must(kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), cl))(t).Topics {
			for _, p := range topic.Partitions {
				if len(p.ISR) < len(p.Replicas) {
					return false
				}
			}
		}
		return true
	})
}

// awaitSettings waits until a topic's logs use its latest settings. A broker shows a setting before it applies it, but
// shows the next change only afterwards. Call it once for a topic.
func awaitSettings(t *testing.T, c stream.Client, topic string) {
	t.Helper()
	kit.Check(t, c.Admin().AlterTopic(t.Context(), topic, map[string]string{"delete.retention.ms": "86400001"}))
}

// forgetProducers makes the partitions drop their producer state, as they do after a day.
func forgetProducers(t *testing.T, c stream.Client) {
	expireAfter := func(ms string) {
		req := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeBroker,
			Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "producer.id.expiration.ms", Value: &ms}},
		}}}
		kit.Eq(t, "error code", kit.Must(req.RequestWith(t.Context(), franz(t)))(t).Resources[0].ErrorCode, 0)
		// Brokers apply changes in order, and this call waits for them.
		kit.Check(t, c.Admin().AlterTopic(t.Context(), "t", map[string]string{"delete.retention.ms": ms}))
	}
	expireAfter("500")
	defer expireAfter("86400000")
	kit.Await(t, hang, "the producer ids expire", func() bool {
		return len(kit.Must(c.Admin().Producers(t.Context(), tp("t", 0), sequenceStore))(t)) == 0
	})
}

var sequenceStore = tp("_runnel_sequences", 0)

// compactSequences waits until compaction has left one record of a key. Another name's records roll the segments.
func compactSequences(t *testing.T, c stream.Client, key string) {
	eager := map[string]string{"segment.ms": "1", "min.cleanable.dirty.ratio": "0.001", "delete.retention.ms": "1"}
	kit.Check(t, c.Admin().AlterTopic(t.Context(), sequenceStore.Topic, eager))
	create(t, c, "other", 1)
	p, r := newProducer(t, c, stream.ProducerConfig{Name: "other"}), &stream.Record{Topic: "other"}
	kit.Await(t, hang, "the sequences are compacted", func() bool {
		r.Sequence++
		kit.Must(p.ProduceSync(t.Context(), r))(t)
		return len(slices.DeleteFunc(drain(t, c, stream.ReadUncommitted, sequenceStore), func(r stream.Record) bool {
			return string(r.Key) != key
		})) == 1
	})
	kit.Check(t, c.Admin().AlterTopic(t.Context(), sequenceStore.Topic, nil, slices.Collect(maps.Keys(eager))...))
}

// Producers go on, and sequences stay, after all that a month does: producer ids and transactional ids expire, records
// are deleted, and the sequences are compacted. With -kafka.expire it also waits the minute until offsets expire.
func TestLongRest(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, at, cfg := t.Context(), tp("t", 0), stream.ProducerConfig{Name: "idle"}
		create(t, c, "t", 1)
		kit.Check(t, c.Admin().SetOffsets(ctx, "g", stream.Offsets{at: {}}))
		var loseNextID atomic.Bool
		lossy := connectLossy(t, &streamtest.KafkaBroker{Addr: kafka.Addrs[0], Dial: new(net.Dialer).DialContext},
			func(key int32) bool { return key == int32(kmsg.InitProducerID) && loseNextID.Swap(false) })
		p := newProducer(t, lossy, stream.ProducerConfig{TransactionalID: "idle"})
		plain := newProducer(t, c, stream.ProducerConfig{})
		older, named := newProducer(t, c, cfg), newProducer(t, c, cfg)
		r := &stream.Record{Topic: "t"}
		write := func(named stream.Producer) {
			r.Sequence++
			kit.Eq(t, "duplicate", kit.Must(named.ProduceSync(ctx, r))(t).Duplicate, false)
			kit.Must(plain.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
			kit.Check(t, begin(t, p).Commit(ctx))
		}
		for range 2 {
			write(named)
			forgetProducers(t, c)
		}
		kit.Eq(t, "records", len(drain(t, c, stream.ReadCommitted, at)), 6)
		kit.Check(t, c.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{at: -1}))
		compactSequences(t, c, "t/0/idle")
		if len(kafka.Addrs) > 1 || *offsetsExpire {
			<-time.After(30 * time.Second) // the rest of the minute is less than a hang
		}
		if *offsetsExpire {
			kit.Await(t, hang, "the offsets expire", func() bool {
				_, err := c.Admin().Groups(ctx, "g")
				return errors.Is(err, stream.ErrUnknownGroup)
			})
		}
		kit.Await(t, hang, "the transactional ids expire", func() bool {
			return txnOf(t, c, "idle").State == "" && txnOf(t, c, "runnel.name.idle").State == ""
		})
		kit.Eq(t, "duplicate", kit.Must(older.ProduceSync(ctx, r))(t).Duplicate, true)
		restarted := newProducer(t, c, cfg)
		kit.Eq(t, "last sequence", kit.Must(restarted.LastSequence(ctx, at))(t), 2)
		loseNextID.Store(true) // the retry must not look like a fenced producer
		write(restarted)
		kit.Eq(t, "new records", len(drain(t, c, stream.ReadCommitted, at)), 3)
	})
}

// A group of the KIP-848 protocol is described, and a consumer shares its partitions.
func TestNewGroupProtocol(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		needKafka4(t)
		create(t, c, "t", 2)
		franz(t, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.ServerSideBalancer())
		kit.Await(t, hang, "the group is described", func() bool {
			gs, err := c.Admin().Groups(t.Context(), "g")
			return err == nil && gs[0].Assignor == "uniform" && len(gs[0].Lag) == 2
		})
		share(t, 1, newConsumer(t, c, memberConfig()))
	})
}
