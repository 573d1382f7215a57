package cluster_test

import (
	"context"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// segmentBytes asks the brokers for a topic's segment.bytes.
func segmentBytes(t *testing.T, seeds []string, dial dialFunc, topic string) string {
	t.Helper()
	return brokersSetting(t, seeds, dial, topic, "segment.bytes")
}

// brokersSetting asks the brokers for the value of a topic's setting.
func brokersSetting(t *testing.T, seeds []string, dial dialFunc, topic, name string) string {
	t.Helper()
	options := []kgo.Opt{kgo.SeedBrokers(seeds...)}
	if dial != nil {
		options = append(options, kgo.Dialer(dial))
	}
	raw := kit.Must(kgo.NewClient(options...))(t)
	defer raw.Close()
	req := &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic},
	}}
	for _, setting := range kit.Must(req.RequestWith(context.Background(), raw))(t).Resources[0].Configs {
		if setting.Name == name {
			return *setting.Value
		}
	}
	return ""
}

// On Kafka, a new topic's segments follow its limit of size, and still hold its largest batch. An existing topic gets a warning.
func TestSegmentsFollowRetentionBytes(t *testing.T) {
	scenario := func(t *testing.T, seeds []string, dial dialFunc) {
		ctx := t.Context()
		var log kit.Log
		a := connect(t, seeds, cluster.Options{Dial: dial, Logger: log.Logger()}).Admin()
		kit.Check(t, a.CreateTopic(ctx, "new", stream.TopicConfig{RetentionBytes: 40_000_000}))
		kit.Eq(t, "at first", segmentBytes(t, seeds, dial, "new"), "10000001")
		kit.Eq(t, "settings", kit.Must(a.Topics(ctx, "new"))(t)[0].Config, map[string]string{"retention.bytes": "40000000"})
		kit.Must(a.EnsureTopic(ctx, "new", stream.TopicConfig{RetentionBytes: 80_000_000}))(t)
		kit.Eq(t, "with a higher limit", segmentBytes(t, seeds, dial, "new"), "20000001")
		kit.Check(t, a.AlterTopic(ctx, "new", map[string]string{"max.message.bytes": "30000000"}))
		kit.Eq(t, "with larger batches", segmentBytes(t, seeds, dial, "new"), "30000001")

		kit.Check(t, a.CreateTopic(ctx, "own", stream.TopicConfig{RetentionBytes: 40_000_000, SegmentBytes: 10_000_000}))
		kit.Must(a.EnsureTopic(ctx, "own", stream.TopicConfig{RetentionBytes: 80_000_000}))(t)
		kit.Eq(t, "the program's own size", segmentBytes(t, seeds, dial, "own"), "10000000")
		kit.Eq(t, "logged", log.String(), "")
		kit.Must(a.EnsureTopic(ctx, "own", stream.TopicConfig{RetentionBytes: 4_000_000}))(t)
		kit.Contains(t, log.String(), "will exceed retention.bytes", "topic=own")
	}
	t.Run("kfake", func(t *testing.T) {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) { scenario(t, k.ListenAddrs(), dial) })
	})
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) { scenario(t, kafka.Addrs, nil) })
}
