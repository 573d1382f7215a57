package small

import (
	"flag"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var (
	brokers = flag.Int("kafka", 0, "1: run on Apache Kafka; needs Java and Maven")
	version = flag.String("kafka.version", "", "the version for -kafka")
)

// The broker takes no virtual time, and each bridge finds it empty.
func TestBridge(t *testing.T) {
	if *brokers == 0 {
		t.Skip("needs -kafka 1, Java and Maven")
	}
	kafka := kit.Must(realkafka.StartForBridges(t.Context(), *version))(t)
	defer func() { kit.Check(t, kafka.Close()) }()
	for range kit.Rounds(5, 20) {
		synctest.Test(t, func(t *testing.T) {
			bridge := kit.Must(kafka.NewBridge())(t)
			defer func() { kit.Check(t, bridge.Close()) }()
			c := kit.Must(cluster.Connect(t.Context(), kafka.Addrs, &cluster.Options{Dial: bridge.Dial}))(t)
			defer func() { kit.Check(t, c.Close()) }()
			commitWakesAReader(t, c)
		})
	}
}

func commitWakesAReader(t *testing.T, c stream.Client) {
	ctx, began := t.Context(), time.Now()
	kit.Check(t, c.Admin().CreateTopic(ctx, "t", stream.TopicConfig{}))
	producer := kit.Must(c.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "x"}))(t)
	tx := kit.Must(producer.Begin(ctx))(t)
	kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
	const open = 20*time.Second + time.Microsecond
	committed := make(chan error, 1)
	time.AfterFunc(open, func() { committed <- tx.Commit(ctx) })

	reader := kit.Must(c.NewConsumer(ctx, stream.ConsumerConfig{
		Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, MaxWait: time.Minute,
	}))(t)
	kit.Eq(t, "records", len(kit.Must(reader.Poll(ctx, 0))(t)), 1)
	kit.Check(t, <-committed)
	kit.Eq(t, "time", time.Since(began), open)
}
