package streamtest_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Outside a bubble, the address alone reaches the engine. examples/kafka_clients covers the bubble.
func TestKafkaListens(t *testing.T) {
	testkit.LongOnly(t, "needs loopback TCP")
	k := streamtest.Kafka(t)
	if strings.HasSuffix(k.Addr, ":1") {
		t.Fatal("the broker has no port")
	}
	testkit.Check(t, k.Engine.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
	client := testkit.Must(kgo.NewClient(kgo.SeedBrokers(k.Addr)))(t)
	defer client.Close()
	testkit.Check(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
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
		c := testkit.Must(kgo.NewClient(opts...))(t)
		defer c.Close()
		defer time.AfterFunc(time.Minute, c.Close).Stop() // ends a hang
		for _, v := range []string{"a", "b"} {
			testkit.Check(t, c.ProduceSync(t.Context(), kgo.StringRecord(v)).FirstErr())
			k.Engine = streamtest.PowerCut(t, k.Engine)
		}
		streamtest.RequireValues(t, streamtest.ReadAll(t, k.Engine, "t"), "a", "b")
	}
	synctest.Test(t, func(t *testing.T) { run(t, true) })
	t.Run("port", func(t *testing.T) {
		testkit.LongOnly(t, "needs loopback TCP")
		run(t, false)
	})
}

// A KIP-848 member works in virtual time, and keeps its epoch and position across a power cut.
func TestKafkaIncrementalGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t)
		streamtest.CreateTopic(t, k.Engine, "t", 1)
		c := testkit.Must(kgo.NewClient(kgo.SeedBrokers(k.Addr), kgo.Dialer(k.Dial), kgo.DefaultProduceTopic("t"),
			kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.ServerSideBalancer()))(t)
		defer c.Close()
		defer time.AfterFunc(time.Hour, c.Close).Stop() // ends a hang
		for _, v := range []string{"a", "b"} {
			testkit.Check(t, c.ProduceSync(t.Context(), kgo.StringRecord(v)).FirstErr())
			fetches := c.PollFetches(t.Context())
			testkit.Check(t, fetches.Err())
			testkit.Eq(t, "value", string(fetches.Records()[0].Value), v)
			k.Engine = streamtest.PowerCut(t, k.Engine)
			time.Sleep(time.Minute)
		}
		g := testkit.Must(k.Engine.Admin().Groups(t.Context(), "g"))(t)[0]
		testkit.Eq(t, "assignor", g.Assignor, "uniform")
		testkit.Eq(t, "epoch", g.Generation, 1)
	})
}
