package cluster_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

func recordsBehind(lags map[stream.TopicPartition]stream.Lag) (sum int64) {
	for _, lag := range lags {
		sum += lag.Records
	}
	return sum
}

func TestFarLagBehindLargeBatches(t *testing.T) {
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		storeInBatches(t, b.Engine, 2, 1<<20, noise("t", 200, 10_000))
		create(t, b.Engine, "done", 1)
		tx := kit.Must(newProducer(t, b.Engine, stream.ProducerConfig{TransactionalID: "x"}).Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "done"}))(t)
		kit.Check(t, tx.Commit(ctx))
		atMarker := stream.OffsetMetadata{Offset: 1}
		kit.Check(t, b.Engine.Admin().SetOffsets(ctx, "g", stream.Offsets{tp("t", 0): {}, tp("t", 1): {}, tp("done", 0): atMarker}))
		kit.Eq(t, "of the group", recordsBehind(kit.Must(b.client.Admin().Groups(ctx, "g"))(t)[0].Lag), 200)

		c := newConsumer(t, b.client, stream.ConsumerConfig{Reset: stream.ResetEarliest})
		kit.Check(t, c.Assign(tp("t", 0), tp("t", 1)))
		kit.Eq(t, "of the consumer", recordsBehind(kit.Must(c.Lag(ctx))(t)), 200)
		b.link.SetRate(fast)
		kit.Eq(t, "a fast link shows the age", kit.Must(c.Lag(ctx))(t)[tp("t", 0)].Time > 0, true)
	})
}

func TestFarMetricsBehindLargeBatches(t *testing.T) {
	onLink(t, slowlink.Config{Rate: slowest, RoundTrip: roundTrip}, func(ctx context.Context, t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 2)
		q := kit.Must(b.client.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		defer q.Close(ctx)
		kit.Must(produceAll(t, b.Engine, stream.ProducerConfig{BatchSize: 1 << 20, Linger: time.Second}, noise("t", 200, 10_000)))(t)
		for range 3 {
			m := b.client.Metrics()
			kit.Check(t, m.Err)
			kit.Eq(t, "ready", m.Queues["q"].Ready, 200)
		}
	})
}

// The sequences of other producers take longer to read than DeliveryTimeout, and a failed round needs them again.
func TestFarNamedProducerReadsItsSequences(t *testing.T) {
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 1)
		config := stream.ProducerConfig{Name: "n"}
		kit.Must(newProducer(t, b.client, config).ProduceSync(ctx, &stream.Record{Topic: "t", Sequence: 1}))(t)
		others := noise("_runnel_sequences", 250, 10_000)
		kit.Must(produceAll(t, b.Engine, stream.ProducerConfig{BatchSize: 1 << 20, Linger: time.Second}, others))(t)
		p := newProducer(t, b.client, config)
		kit.Eq(t, "the sequence", kit.Must(p.LastSequence(ctx, tp("t", 0)))(t), 1)

		next := stream.Record{Topic: "t", Sequence: 2, Value: make([]byte, 200_000)}
		p.Produce(ctx, &next, func(stream.Receipt, error) {}) // it is sent again below
		for before, _ := b.link.Traffic(); kit.Pause(ctx, 10*time.Millisecond); {
			if up, _ := b.link.Traffic(); up > before+50_000 {
				break
			}
		}
		b.link.SetDown(true)
		b.link.Cut()
		time.Sleep(3 * time.Minute)
		b.link.SetDown(false)
		_, err := p.ProduceSync(ctx, &next)
		for tries := 1; err != nil && tries < 4; tries++ {
			_, err = p.ProduceSync(ctx, &next)
		}
		kit.Check(t, err)
		kit.Eq(t, "the sequence", kit.Must(p.LastSequence(ctx, tp("t", 0)))(t), 2)
	})
}

func TestFarLagHasAllAgesIfEachBatchArrivesSoon(t *testing.T) {
	behindLink(t, slowlink.Config{Rate: slowest}, func(t *testing.T, b *farBroker) {
		storeInBatches(t, b.Engine, 8, 100_000, noise("t", 100, 10_000))
		c := newConsumer(t, b.client, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest})
		lags := kit.Must(c.Lag(t.Context()))(t)
		for i := range int32(8) {
			kit.Eq(t, "has an age", lags[tp("t", i)].Time > 0, true)
		}
	})
}

func TestFarScanKeepsToARequestTimeoutThatIsSet(t *testing.T) {
	behindLink(t, slowlink.Config{Rate: slowest}, func(t *testing.T, b *farBroker) {
		config := stream.ProducerConfig{Name: "n"}
		newProducer(t, b.client, config)
		kit.Must(produceAll(t, b.Engine, stream.ProducerConfig{}, noise("_runnel_sequences", 1, 900_000)))(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial, RequestTimeout: 30 * time.Second})
		_, err := c.NewProducer(t.Context(), config)
		kit.Says(t, err, stream.ErrTimeout, "RequestTimeout")
	})
}
