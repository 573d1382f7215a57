package cluster_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// kafkaIsAtLeast compares the release of -kafka.version.
func kafkaIsAtLeast(major, minor int) bool {
	var gotMajor, gotMinor int
	_, err := fmt.Sscanf(*kafkaVersion, "%d.%d", &gotMajor, &gotMinor)
	return err != nil || gotMajor > major || gotMajor == major && gotMinor >= minor
}

func kafkaHasQueues() bool { return kafkaIsAtLeast(4, 2) }

func skipWithoutQueues(t *testing.T) {
	if !kafkaHasQueues() {
		t.Skip("this Kafka has no queues")
	}
}

// onKafka3 reports whether the scenario runs on a real broker before Kafka 4.
func onKafka3(t *testing.T) bool { return on(t, "kafka") && !kafkaIsAtLeast(4, 0) }

// needKafka4 skips a scenario about other clients' groups of KIP-848.
func needKafka4(t *testing.T) {
	if onKafka3(t) {
		t.Skip("Kafka 3 has only classic groups")
	}
}

// errEnded returns the error of a producer whose transaction the cluster has ended.
func errEnded(t *testing.T) error {
	if onKafka3(t) {
		return stream.ErrFenced
	}
	return stream.ErrTxnAborted
}

// endWithoutQueues ends a scenario on a Kafka that has no queues, after it has checked that NewQueue says so.
func endWithoutQueues(t *testing.T, c stream.Client) {
	if on(t, "kafka") && !kafkaHasQueues() {
		_, err := c.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}})
		kit.ErrorOf(t, "NewQueue", err, stream.ErrUnsupported)
		t.Skip(err)
	}
}

// refuseTopics makes a fake cluster answer with code if a new topic has a setting for which refuses is true.
func refuseTopics(k *kfake.Cluster, code *kerr.Error, refuses func(name, value string) bool) {
	k.ControlKey(int16(kmsg.CreateTopics), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		topic := req.(*kmsg.CreateTopicsRequest).Topics[0]
		resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
		for _, c := range topic.Configs {
			if refuses(c.Name, *c.Value) {
				resp.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: topic.Topic, ErrorCode: code.Code, ErrorMessage: &c.Name}}
			}
		}
		return resp, nil, resp.Topics != nil
	})
}

// A cluster with the requests and settings of Kafka 3.5 serves all but queues.
func TestOldestKafka(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		refuseTopics(k, kerr.InvalidConfig, func(name, _ string) bool { return name == "message.timestamp.after.max.ms" })
		ctx, c := t.Context(), connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		kit.Must(c.Admin().EnsureTopic(ctx, "t", stream.TopicConfig{Retention: time.Hour}))(t)
		for _, cfg := range producerKinds {
			kit.Eq(t, "failures", failures(kit.Must(produceAll(t, c, cfg, padded("t", cfg, 0, 1)))(t)), nil)
		}
		co := newConsumer(t, c, memberConfig())
		gather(t, co, 3)
		kit.Check(t, co.Commit(ctx))
		kit.Eq(t, "groups", len(kit.Must(c.Admin().Groups(ctx))(t)), 1)
		_, err := c.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}})
		kit.ErrorOf(t, "NewQueue", err, stream.ErrUnsupported)

		// A limit that the program asks for is not dropped in silence.
		o := cluster.Options{Dial: dial, TopicDefaults: map[string]string{"message.timestamp.after.max.ms": "1000"}}
		err = connect(t, k.ListenAddrs(), o).Admin().CreateTopic(ctx, "u", stream.TopicConfig{})
		kit.ErrorOf(t, "a setting of Kafka 3.6", err, stream.ErrInvalidConfig)
	}, kfake.MaxVersions(kversion.V3_5_0()))
}

// withVersions returns the requests of Kafka 2.8 with other highest versions; -1 removes a request.
func withVersions(changes map[kmsg.Key]int16) *kversion.Versions {
	versions := kversion.V2_8_0()
	for key, highest := range changes {
		versions.SetMaxKeyVersion(int16(key), highest)
	}
	return versions
}

// olderBrokers have the requests of early releases of Kafka, and of other implementations of its protocol.
var olderBrokers = map[string]*kversion.Versions{
	"Kafka 3.4":           kversion.V3_4_0(),
	"Kafka 2.8":           kversion.V2_8_0(),
	"no topic ids":        withVersions(map[kmsg.Key]int16{kmsg.Fetch: 11, kmsg.Metadata: 8, kmsg.DeleteTopics: 5}),
	"no leader epochs":    withVersions(map[kmsg.Key]int16{kmsg.Fetch: 6, kmsg.Metadata: 5, kmsg.LeaveGroup: 2}),
	"no ends of an epoch": withVersions(map[kmsg.Key]int16{kmsg.OffsetForLeaderEpoch: -1}),
}

// Older brokers serve producers, groups, transactions and changes of topics. Only a call that needs a request that they
// lack is refused.
func TestOlderBrokers(t *testing.T) {
	for name, versions := range olderBrokers {
		t.Run(name, func(t *testing.T) {
			onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
				ctx, c := t.Context(), connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
				create(t, c, "t", 1)
				cfg := memberConfig()
				cfg.Topics = []string{"t", "later"}
				co := newConsumer(t, c, cfg)
				for _, cfg := range producerKinds {
					kit.Eq(t, "failures", failures(kit.Must(produceAll(t, c, cfg, padded("t", cfg, 0, 1)))(t)), nil)
					kit.Check(t, co.CommitRecords(ctx, gather(t, co, 1)...))
					k.ShufflePartitionLeaders()
				}

				p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "copy"})
				kit.Check(t, begin(t, p).Abort(ctx))
				tx := begin(t, p)
				kit.Check(t, tx.SendOffsets(ctx, co.Group(), stream.Offsets{tp("t", 0): {Offset: 1}}))
				kit.Check(t, tx.Commit(ctx))
				kit.Eq(t, "committed", committedOffset(t, c, "g"), 1)

				create(t, c, "later", 1)
				share(t, 2, co)
				kit.Check(t, co.Close(ctx))
				kit.Eq(t, "members", len(kit.Must(c.Admin().Groups(ctx, "g"))(t)[0].Members), 0)
				kit.Check(t, c.Admin().DeleteTopic(ctx, "later"))

				_, err := c.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}})
				kit.ErrorOf(t, "NewQueue", err, stream.ErrUnsupported)
				if !versions.HasKey(kmsg.ListTransactions.Int16()) {
					_, err = c.Admin().Transactions(ctx)
					kit.ErrorOf(t, "Transactions", err, stream.ErrUnsupported)
				}
				kit.Must(c.Admin().Explain(ctx, "g"))(t)
			}, kfake.MaxVersions(versions))
		})
	}
}

// A broker that cannot describe transactions still renews a producer's epoch, and fences an old instance.
func TestEpochsOnAnOlderBroker(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		ctx, c := t.Context(), connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, "t", 1)
		cfg := stream.ProducerConfig{TransactionalID: "tx", TransactionTimeout: time.Second}
		p := newProducer(t, c, cfg)
		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.AddOffsetsToTxn}, Err: kerr.GroupAuthorizationFailed, Count: 1})
		tx := begin(t, p)
		err := tx.SendOffsets(ctx, stream.GroupMetadata{Group: "g", Generation: -1}, stream.Offsets{tp("t", 0): {}})
		kit.ErrorOf(t, "SendOffsets", err, cluster.ErrAccessDenied)
		kit.Check(t, tx.Abort(ctx))
		kit.Check(t, begin(t, p).Commit(ctx))

		newProducer(t, c, cfg)
		_, err = kit.Must(p.Begin(ctx))(t).ProduceSync(ctx, &stream.Record{Topic: "t"})
		kit.ErrorOf(t, "the old instance", err, stream.ErrFenced)
	}, kfake.MaxVersions(kversion.V2_8_0()))
}
