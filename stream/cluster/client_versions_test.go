package cluster_test

import (
	"fmt"
	"strings"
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
		is(t, "NewQueue", err, stream.ErrUnsupported)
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
		is(t, "NewQueue", err, stream.ErrUnsupported)

		// A limit that the program asks for is not dropped in silence.
		o := cluster.Options{Dial: dial, TopicDefaults: map[string]string{"message.timestamp.after.max.ms": "1000"}}
		err = connect(t, k.ListenAddrs(), o).Admin().CreateTopic(ctx, "u", stream.TopicConfig{})
		is(t, "a setting of Kafka 3.6", err, stream.ErrInvalidConfig)
	}, kfake.MaxVersions(kversion.V3_5_0()))
}

// Connect refuses an older cluster, and names the release that it needs.
func TestKafkaTooOld(t *testing.T) {
	for _, versions := range []*kversion.Versions{kversion.V3_4_0(), kversion.V2_1_0()} {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
			_, err := cluster.Connect(t.Context(), k.ListenAddrs(), &cluster.Options{Dial: dial})
			is(t, "Connect", err, stream.ErrUnsupported)
			kit.Eq(t, err.Error(), strings.Contains(err.Error(), "Kafka 3.5 or later"), true)
		}, kfake.MaxVersions(versions))
	}
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, SkipVersionCheck: true})
		kit.Check(t, c.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
	}, kfake.MaxVersions(kversion.V3_4_0()))
}
