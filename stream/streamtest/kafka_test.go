package streamtest_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Outside a bubble, the address alone reaches the engine. examples/kafka_clients covers the bubble.
func TestKafkaListens(t *testing.T) {
	kit.LongOnly(t, "needs loopback TCP")
	k := streamtest.Kafka(t)
	if strings.HasSuffix(k.Addr, ":1") {
		t.Fatal("the broker has no port")
	}
	kit.Check(t, k.Engine.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
	client := kit.Must(kgo.NewClient(kgo.SeedBrokers(k.Addr)))(t)
	defer client.Close()
	kit.Check(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
}

// A Kafka client goes on after a power cut, on the port and in memory, and keeps what was acknowledged.
func TestKafkaSurvivesPowerCut(t *testing.T) {
	run := func(t *testing.T, inMemory bool) {
		k := streamtest.Kafka(t)
		streamtest.CreateTopic(t, k.Engine, "t", 1)
		opts := []kgo.Opt{kgo.SeedBrokers(k.Addr), kgo.DefaultProduceTopic("t"), kgo.MetadataMinAge(10 * time.Millisecond)}
		if inMemory {
			opts = append(opts, kgo.Dialer(k.Dial))
		}
		c := kit.Must(kgo.NewClient(opts...))(t)
		defer c.Close()
		defer time.AfterFunc(time.Minute, c.Close).Stop() // ends a hang
		for _, v := range []string{"a", "b"} {
			kit.Check(t, c.ProduceSync(t.Context(), kgo.StringRecord(v)).FirstErr())
			k.Engine = streamtest.PowerCut(t, k.Engine)
		}
		streamtest.RequireValues(t, streamtest.ReadAll(t, k.Engine, "t"), "a", "b")
	}
	synctest.Test(t, func(t *testing.T) { run(t, true) })
	t.Run("port", func(t *testing.T) {
		kit.LongOnly(t, "needs loopback TCP")
		run(t, false)
	})
}

// A KIP-848 member works in virtual time, and keeps its epoch and position across a power cut.
func TestKafkaIncrementalGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t)
		streamtest.CreateTopic(t, k.Engine, "t", 1)
		c := kit.Must(kgo.NewClient(kgo.SeedBrokers(k.Addr), kgo.Dialer(k.Dial), kgo.DefaultProduceTopic("t"),
			kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.ServerSideBalancer()))(t)
		defer c.Close()
		defer time.AfterFunc(time.Hour, c.Close).Stop() // ends a hang
		for _, v := range []string{"a", "b"} {
			kit.Check(t, c.ProduceSync(t.Context(), kgo.StringRecord(v)).FirstErr())
			fetches := c.PollFetches(t.Context())
			kit.Check(t, fetches.Err())
			kit.Eq(t, "value", string(fetches.Records()[0].Value), v)
			k.Engine = streamtest.PowerCut(t, k.Engine)
			time.Sleep(time.Minute)
		}
		g := kit.Must(k.Engine.Admin().Groups(t.Context(), "g"))(t)[0]
		kit.Eq(t, "assignor", g.Assignor, "uniform")
		kit.Eq(t, "epoch", g.Generation, 1)
	})
}
