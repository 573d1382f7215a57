package cluster_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// With FullQueues, a producer tells a Runnel's full disk from a failed partition. Other clients keep their error.
func TestFullDiskOfARunnel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := streamtest.Kafka(t)
		streamtest.CreateTopic(t, server.Engine, "t", 1)
		for _, fullQueues := range []bool{true, false} {
			c := connect(t, []string{server.Addr}, cluster.Options{Dial: server.Dial, FullQueues: fullQueues})
			p := kit.Must(c.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
			lift := streamtest.FillDisk(t, server.Engine)
			_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t"})
			kit.Eq(t, "ErrDiskFull", errors.Is(err, stream.ErrDiskFull), fullQueues)
			kit.Eq(t, "ErrPartitionFailed", errors.Is(err, stream.ErrPartitionFailed), !fullQueues)
			kit.Eq(t, "ErrOutcomeUnknown", errors.Is(err, stream.ErrOutcomeUnknown), !fullQueues)
			lift()
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t)
		}
		kit.Eq(t, "records", len(streamtest.ReadAll(t, server.Engine, "t")), 2)
	})
}
