package job

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// partitionCountAge is how long the number of a topic's partitions is relied on. On a cluster, asking takes a round trip.
const partitionCountAge = time.Second

type partitionCount struct {
	partitions int
	asOf       time.Time
}

// choosePartitions gives the records for the queue's topics the partitions that Enqueue would. The queue produces them itself, and
// may be in a process that lacks the partitioner.
func (q *Queue) choosePartitions(ctx context.Context, records []stream.Record) ([]stream.Record, error) {
	if q.partitioner == nil {
		return records, nil
	}
	records = slices.Clone(records)
	for i := range records {
		r := &records[i]
		if !slices.Contains(q.config.Topics, r.Topic) {
			continue
		}
		partitions, err := q.partitionsOf(ctx, r.Topic)
		if err != nil {
			return nil, err
		}
		r.Partition = q.partitioner.Partition(r, partitions)
		r.Offset = client.KeepsPartition
	}
	return records, nil
}

func (q *Queue) partitionsOf(ctx context.Context, topic string) (int, error) {
	known, isKnown := q.partitions.Load(topic)
	if isKnown && time.Since(known.(partitionCount).asOf) < partitionCountAge {
		return known.(partitionCount).partitions, nil
	}
	topics, err := q.admin.Topics(ctx, topic)
	switch {
	case err == nil && len(topics) == 1:
		q.partitions.Store(topic, partitionCount{topics[0].Partitions, time.Now()})
		return topics[0].Partitions, nil
	case isKnown: // the work is done, and must not be lost for this
		return known.(partitionCount).partitions, nil
	}
	return 0, fmt.Errorf("the partitions of topic %s: %w", topic, cmp.Or(err, stream.ErrUnknownTopic))
}
