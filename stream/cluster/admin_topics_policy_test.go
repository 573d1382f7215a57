package cluster_test

import (
	"errors"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var kafkaStrict = flag.Bool("kafka.strict", false, "also run TestPolicies on a broker of its own; needs a JDK")

// policySource is like applyPolicy, for a real broker.
const policySource = `
import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.*;

public class Policy implements CreateTopicPolicy, AlterConfigPolicy {
  private final Map<String, String> cleanups = new java.util.HashMap<>();
  public void configure(Map<String, ?> settings) {}
  public void close() {}
  public void validate(CreateTopicPolicy.RequestMetadata topic) {
    if (Long.parseLong(topic.configs().getOrDefault("segment.bytes", "52428800")) < 52428800)
      throw new PolicyViolationException("segment.bytes must be at least 50 MiB");
  }
  public void validate(AlterConfigPolicy.RequestMetadata change) {
    // Kafka also asks when it creates a topic.
    String wanted = change.configs().get("cleanup.policy");
    if (wanted != null && !wanted.equals(cleanups.computeIfAbsent(change.resource().name(), topic -> wanted)))
      throw new PolicyViolationException("cleanup.policy must not change");
  }
}`

// applyPolicy makes a fake cluster refuse segments below 50 MiB, and each change that names cleanup.policy.
func applyPolicy(k *kfake.Cluster) {
	refuseTopics(k, kerr.PolicyViolation, func(name, value string) bool {
		n, _ := strconv.Atoi(value)
		return name == "segment.bytes" && n < 50<<20
	})
	k.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		resp := req.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
		for _, c := range req.(*kmsg.IncrementalAlterConfigsRequest).Resources[0].Configs {
			if c.Name == "cleanup.policy" {
				resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{{ErrorCode: kerr.PolicyViolation.Code}}
			}
		}
		return resp, nil, resp.Resources != nil
	})
}

// A cluster with the policies and limits of a hosted one serves named producers and moves, or says early why not.
func TestPolicies(t *testing.T) {
	t.Run("kfake", func(t *testing.T) {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
			applyPolicy(k)
			testPolicies(t, k.ListenAddrs(), dial)
		})
	})
	t.Run("kafka", func(t *testing.T) {
		if !*kafkaStrict {
			t.Skip("needs -kafka.strict, a JDK and Maven")
		}
		k := kit.Must(realkafka.Start(t.Context(), realkafka.Options{
			Version: *kafkaVersion, Sources: map[string]string{"Policy.java": policySource},
			Settings: []string{
				"create.topic.policy.class.name=Policy", "alter.config.policy.class.name=Policy",
				"socket.request.max.bytes=1048576",
			},
		}))(t)
		t.Cleanup(func() { kit.Check(t, k.Close()) })
		testPolicies(t, k.Addrs, nil)

		c := connect(t, k.Addrs, cluster.Options{MaxRequestBytes: 1 << 20})
		create(t, c, "wide", 4)
		p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		kit.Must(p.ProduceAll(t.Context(), spread("wide", 4, 1), nil))(t) // a new leader may refuse the first batch
		before := p.Metrics().Retries
		kit.Must(p.ProduceAll(t.Context(), spread("wide", 50_000, 1000), nil))(t)
		kit.Eq(t, "retries with requests of 1 MiB", p.Metrics().Retries-before, 0)

		// Without the option, the broker hangs up on the large request of a backlog, and gets small ones instead.
		p = newProducer(t, connect(t, k.Addrs, cluster.Options{}), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		results := kit.Must(p.ProduceAll(t.Context(), spread("wide", 50_000, 1000), nil))(t)
		kit.Eq(t, "the last offset", results[len(results)-1].Receipt.Offset, 2*50_000/4)
	})
}

func testPolicies(t *testing.T, seeds []string, dial dialFunc) {
	ctx := t.Context()
	c := connect(t, seeds, cluster.Options{Dial: dial})

	// The program's defaults win for the sequences, except for the cleanup that would lose them.
	for _, defaults := range []map[string]string{{"segment.bytes": "60000000", "cleanup.policy": "delete"}, nil} {
		with := connect(t, seeds, cluster.Options{Dial: dial, TopicDefaults: defaults})
		newProducer(t, with, stream.ProducerConfig{Name: "n"})
		got := kit.Must(c.Admin().Topics(ctx, sequenceStore.Topic))(t)[0].Config
		kit.Eq(t, "settings", []string{got["segment.bytes"], got["cleanup.policy"]},
			[]string{defaults["segment.bytes"], "compact"})
		kit.Check(t, c.Admin().DeleteTopic(ctx, sequenceStore.Topic))
	}

	// EnsureTopic does not name the cleanup that a topic has already.
	for _, retention := range []time.Duration{time.Hour, time.Minute} {
		config := stream.TopicConfig{Cleanup: stream.CleanupCompact, Retention: retention}
		kit.Must(c.Admin().EnsureTopic(ctx, "t", config))(t)
	}

	e := streamtest.New(t)
	for topic, config := range map[string]stream.TopicConfig{
		"expiring": {Retention: time.Hour}, "compacted": {Cleanup: stream.CleanupCompact},
	} {
		kit.Check(t, e.Admin().CreateTopic(ctx, topic, config))
		kit.Must(produceAll(t, e, producerKinds["named"], padded(topic, producerKinds["named"], 0, 1)))(t)
	}
	info, err := cluster.Move(ctx, e, c, cluster.MoveOptions{})
	kit.ErrorOf(t, "the move", err, stream.ErrUnsupported)
	for _, want := range []string{"topic compacted", "cleanup.policy"} {
		kit.Eq(t, err.Error(), strings.Contains(err.Error(), want), true)
	}
	kit.Eq(t, "copied", info.Copied, 0)
	kit.Eq(t, "a check changes nothing", kit.Must(c.Admin().Topics(ctx, "expiring"))(t)[0].Config["retention.ms"], "")
	_, err = c.Admin().Topics(ctx, sequenceStore.Topic)
	kit.ErrorOf(t, "a check creates nothing", err, stream.ErrUnknownTopic)

	info = kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{Topics: []string{"expiring"}, Switch: true}))(t)
	kit.Eq(t, "records, named producers", []any{info.Records, info.Producers}, []any{1, 1})
	kit.Eq(t, "retention", kit.Must(c.Admin().Topics(ctx, "expiring"))(t)[0].Config["retention.ms"], "3600000")
}

// If the cluster has no place for sequences, each run says so, and the switch fails before it copies.
func TestMoveWithoutSequencesTopic(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		refuseTopics(k, kerr.PolicyViolation, func(_, value string) bool { return value == "compact" })
		c, e := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial}), streamtest.New(t)
		create(t, e, "t", 1)
		notes := kit.Must(cluster.Move(t.Context(), e, c, cluster.MoveOptions{}))(t).Notes
		kit.Eq(t, fmt.Sprint(notes), strings.Contains(fmt.Sprint(notes), sequenceStore.Topic), true)
		kit.Must(produceAll(t, e, producerKinds["named"], padded("t", producerKinds["named"], 0, 1)))(t)
		info, err := cluster.Move(t.Context(), e, c, cluster.MoveOptions{Switch: true})
		kit.Eq(t, "refused, copied", []any{errors.Is(err, stream.ErrUnsupported), info.Copied}, []any{true, 0})
	})
}

// An empty default keeps the client from sending a setting that a policy refuses.
func TestEmptyTopicDefault(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		refuseTopics(k, kerr.PolicyViolation, func(name, _ string) bool { return name == "retention.bytes" })
		o := cluster.Options{Dial: dial}
		err := connect(t, k.ListenAddrs(), o).Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{})
		kit.ErrorOf(t, "with the engine's retention", err, stream.ErrUnsupported)
		o.TopicDefaults = map[string]string{"retention.bytes": ""}
		create(t, connect(t, k.ListenAddrs(), o), "t", 1)
	})
}

// MSK Serverless takes only a few settings. Runnel's own topics do without the others, whether the program knows that or not.
func TestPolicyThatRefusesSegments(t *testing.T) {
	for _, defaults := range []map[string]string{nil, {"segment.bytes": "", "segment.ms": ""}} {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
			var refusals atomic.Int64
			refuseTopics(k, kerr.PolicyViolation, func(name, _ string) bool {
				if strings.HasPrefix(name, "segment.") {
					refusals.Add(1)
				}
				return strings.HasPrefix(name, "segment.")
			})
			c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, FullQueues: true, CacheDir: t.TempDir(), TopicDefaults: defaults})
			q := kit.Must(job.Open(t.Context(), c, job.Config{Name: "q"}))(t)
			kit.Check(t, q.Close(t.Context()))
			newProducer(t, c, stream.ProducerConfig{Name: "n"})
			kit.Eq(t, "has sent them", refusals.Load() > 0, defaults == nil)
			state := kit.Must(c.Admin().Topics(t.Context(), "_runnel.q.state"))(t)[0].Config
			kit.Eq(t, "unclean elections", state["unclean.leader.election.enable"], "false")
			kit.Is(t, c.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{SegmentBytes: 1 << 20}), stream.ErrUnsupported)
		})
	}
}
