package queue

import (
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Start is the offset at which a queue begins in a partition. It has the topic's id, because the topic can be deleted and
// created again before the offset is applied.
type Start struct {
	Topic  meta.TopicID
	Offset int64
}

// isIn reports whether the offset was found in this partition, which may be nil.
func (s Start) isIn(p *partition) bool { return p != nil && p.id.Topic == s.Topic }

// SetOffsets makes a queue without members start again at these offsets, durably and atomically. It forgets all its jobs
// in those partitions, and takes topics that it does not have yet. The logs must be durable up to the offsets.
// Errors: kafka.ErrGroupNotEmpty, ErrUnknownTopic.
func (q *Queue) SetOffsets(ctx context.Context, offsets map[kafka.TopicPartition]Start) error {
	return q.coordinator.changeWhenIdle(ctx, q.name, func() error {
		if err := q.restartPartitions(offsets); err != nil {
			return err
		}
		return q.Flush(ctx)
	})
}

func (q *Queue) restartPartitions(offsets map[kafka.TopicPartition]Start) error {
	if err := q.lock(); err != nil {
		return err
	}
	defer q.unlockAndSave()
	if err := q.checkIdle(); err != nil {
		return err
	}
	if err := q.checkRemovalsStored(); err != nil {
		return err
	}

	var names []string
	for tp := range offsets {
		names = append(names, tp.Topic)
	}
	q.endSessions(names)
	q.addTopics(names)
	var partitions []*partition
	restarted := map[*topic]int{}
	for tp, start := range offsets {
		if !start.isIn(q.partition(tp)) {
			return fmt.Errorf("%w: %s", kafka.ErrUnknownTopic, tp)
		}
		partitions = append(partitions, q.partition(tp))
		restarted[q.topics[tp.Topic]]++
	}
	if err := loadForRestart(partitions); err != nil {
		return err
	}

	for tp, start := range offsets {
		p := q.partition(tp)
		if copied, ok := p.log.(CopiedLog); ok {
			if err := copied.RestartAt(start.Offset); err != nil {
				return err
			}
		}
		p.restartAt(start.Offset)
	}
	q.noteLostChildren()
	for t, count := range restarted {
		if count == len(t.partitions) {
			t.jobs.ClearIDs()
		}
	}
	return nil
}

// partition returns nil if the queue has no such partition.
func (q *Queue) partition(tp kafka.TopicPartition) *partition {
	t := q.topics[tp.Topic]
	if t == nil || tp.Partition < 0 || int(tp.Partition) >= len(t.partitions) {
		return nil
	}
	return t.partitions[tp.Partition]
}

// RemoveTopics durably takes topics out of the queue, with all their jobs. It passes over those that the queue does not
// have. Errors: kafka.ErrGroupSubscribed if a member works on one.
func (q *Queue) RemoveTopics(ctx context.Context, names []string) error {
	return q.coordinator.changeWhenIdle(ctx, q.name, func() error {
		if err := q.dropTopics(sortedSet(names)); err != nil {
			return err
		}
		return q.Flush(ctx)
	})
}

func (q *Queue) dropTopics(names []string) error {
	if err := q.lock(); err != nil {
		return err
	}
	defer q.unlockAndSave()
	isNamed := func(name string) bool { return slices.Contains(names, name) }
	if err := q.checkNotOpenOn(names); err != nil {
		return err
	}
	if err := q.checkNoHolder(names); err != nil {
		return err
	}
	q.endSessions(names)

	for _, name := range names {
		t := q.topics[name]
		if t == nil {
			continue
		}
		q.replaceTopic(name, nil)
		q.removedTopics = append(q.removedTopics, t)
		q.settingsUnsaved = true
	}
	q.settings.Topics = slices.DeleteFunc(slices.Clone(q.settings.Topics), isNamed)
	q.coordinator.unfollow(q, names)
	return nil
}

// checkRemovalsStored returns an error while the store still has the state of a removed topic. If the topic were added
// again now, that state would be loaded and then deleted.
func (q *Queue) checkRemovalsStored() error {
	if len(q.removedTopics) > 0 {
		return fmt.Errorf("%w: queue %q has not stored the removal of a topic yet", kafka.ErrMetaFailed, q.name)
	}
	return nil
}
