package queue

import (
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Intake learns which records with one id are duplicates. The tables do not keep that.
type Intake struct {
	queue *Queue
	watch watch
}

// CheckTopic returns kafka.ErrInvalidConfig unless the queue works on the topic.
func (q *Queue) CheckTopic(topic string) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.checkTopic(topic)
}

func (q *Queue) checkTopic(topic string) error {
	if _, ok := slices.BinarySearch(q.settings.Topics, topic); !ok {
		return fmt.Errorf("%w: queue %q does not work on the topic %.300q", kafka.ErrInvalidConfig, q.name, topic)
	}
	return nil
}

// WatchIntake precedes the producing of a record with an id. Close must follow.
func (q *Queue) WatchIntake(id string) *Intake {
	in := &Intake{queue: q, watch: watch{key: watchKey{id: id}, blockers: map[Place]Place{}}}
	q.addWatch(&in.watch)
	return in
}

// Close ends the watch.
func (in *Intake) Close() { in.queue.removeWatch(&in.watch) }

// JobOf has the queue read a record that has been stored. It returns the place of the job that blocks the record's id, or
// else that of the record.
func (in *Intake) JobOf(ctx context.Context, record Place) (job Place, err error) {
	job = record
	err = in.queue.withPartition(ctx, record, func(*partition) error {
		if blocker, ok := in.watch.blockers[record]; ok {
			job = blocker
		}
		return nil
	})
	return job, err
}

// tellIntakes follows the classifying of a duplicate.
func (q *Queue) tellIntakes(id string, record, blocker Place) {
	for _, w := range q.watches[watchKey{id: id}] {
		if w.blockers != nil {
			w.blockers[record] = blocker
		}
	}
}
