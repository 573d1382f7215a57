package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/stats"
)

// setQueueOffsets is SetOffsets for a queue.
func (a admin) setQueueOffsets(ctx context.Context, q *queue.Queue, o Offsets) error {
	commits, err := a.e.resolveCommits(o)
	if err != nil {
		return err
	}
	return a.e.b.QueueAdmin.SetQueueOffsets(ctx, q, commits)
}

// queueOffsets returns the floors of a queue that is not open. One that cannot be read is -1.
func queueOffsets(q *queue.Queue) (map[TopicPartition]int64, error) {
	d, err := q.Stats(stats.FromLogs)
	if err != nil {
		return nil, err
	}
	if len(d.Members) > 0 {
		return nil, kafka.QueueIsOpen(q.Name())
	}
	floors := map[TopicPartition]int64{}
	for _, p := range d.Partitions {
		floors[p.TopicPartition] = p.Floor
	}
	return floors, nil
}

// deleteQueueOffsets is DeleteOffsets for a queue.
func deleteQueueOffsets(ctx context.Context, q *queue.Queue, tps []TopicPartition) error {
	topics := make([]string, len(tps))
	for i, tp := range tps {
		topics[i] = tp.Topic
	}
	return q.RemoveTopics(ctx, topics)
}
