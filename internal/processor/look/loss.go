package look

import (
	"context"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// GivenUp is the offset after the last one that a state topic has lost to a repair or a deletion of records, or 0.
type GivenUp int64

// FindGivenUp reads no record of a healthy topic. Only an engine can tell, so it returns 0 on a cluster.
func FindGivenUp(ctx context.Context, c stream.Client, name string, shard form.Shard) (GivenUp, error) {
	engine := internals.EngineOf(c)
	if engine == nil {
		return 0, nil
	}
	b := internals.Broker(engine)
	partition, err := b.Catalog.Partition(stream.TopicPartition{Topic: kafka.StateTopicPrefix + name, Partition: int32(shard.Index)})
	if err != nil {
		return 0, err
	}
	end, err := b.Verifier.GivenUpEnd(ctx, partition)
	return GivenUp(end), err
}

// IsAfter reports whether commits may be lost after the checkpoint at an offset, which is -1 if there is none. No digest shows that.
func (g GivenUp) IsAfter(checkpoint int64) bool {
	if checkpoint < 0 {
		return g > 0
	}
	marker := checkpoint + 1 // a repair has written it again, or else the checkpoint would not count
	return int64(g) > marker+1
}
