package streamtest_test

import (
	"strings"
	"testing"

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
