package cluster_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
)

// Room that appears after a refusal must not let the records that were buffered behind the refused one overtake it.
func TestBufferedRecordsDoNotOvertakeARefusal(t *testing.T) {
	onLink(t, slowlink.Config{Rate: slowlink.Mbit, RoundTrip: 100 * time.Millisecond}, func(ctx context.Context, t *testing.T, b *farBroker) {
		admin := b.Engine.Admin()
		kit.Check(t, admin.CreateTopic(ctx, "lines", stream.TopicConfig{MaxBacklogBytes: 1}))
		p := newProducer(t, b.client, stream.ProducerConfig{FailWhenFull: true, BatchSize: 1})
		record := &stream.Record{Topic: "lines", Value: []byte("line")}
		kit.Must(p.ProduceSync(ctx, record))(t)

		outcomes := make(chan error, 5)
		for range cap(outcomes) {
			p.Produce(ctx, record, func(_ stream.Receipt, err error) { outcomes <- err })
		}
		kit.Is(t, <-outcomes, stream.ErrFull)
		kit.Check(t, admin.SetOffsets(ctx, "g", stream.Offsets{{Topic: "lines"}: {Offset: 1}}))
		for range cap(outcomes) - 1 {
			kit.Is(t, <-outcomes, stream.ErrFull)
		}
		kit.Eq(t, "offset of a later record", kit.Must(p.ProduceSync(ctx, record))(t).Offset, 1)
	})
}
