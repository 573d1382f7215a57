package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/stats"
)

// setQueueOffsets sets the position of a queue that is not open, for Admin.SetOffsets.
func (a admin) setQueueOffsets(ctx context.Context, q *queue.Queue, o Offsets) error {
	commits, err := a.e.resolveCommits(o)
	if err != nil {
		return err
	}
	return a.e.b.QueueAdmin.SetQueueOffsets(ctx, q, commits)
}

// queueOffsets returns the floor of each partition of a queue that is not open: the offset below which all jobs are finished. The
// floor is -1 if the partition's state cannot be read.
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

// deleteQueueOffsets removes the topics of tps from a queue, for Admin.DeleteOffsets.
func deleteQueueOffsets(ctx context.Context, q *queue.Queue, tps []TopicPartition) error {
	topics := make([]string, len(tps))
	for i, tp := range tps {
		topics[i] = tp.Topic
	}
	return q.RemoveTopics(ctx, topics)
}
