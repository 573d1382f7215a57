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

// maxRecentDuplicates is far more than arrive while a producer in another process makes one round trip.
const maxRecentDuplicates = 4096

// recentDuplicates spares a producer in another process a call of WatchIntake before each record.
type recentDuplicates struct {
	isWanted bool       // set by ExpectRemoteProducers
	records  []leaseKey // oldest first
	blockers map[leaseKey]leaseKey
}

func (d *recentDuplicates) add(record, blocker leaseKey) {
	if !d.isWanted {
		d.forget(record)
		return
	}
	if len(d.records) == maxRecentDuplicates {
		d.forget(d.records[0])
		d.records = d.records[1:]
	}
	d.records = append(d.records, record)
	d.blockers[record] = blocker
}

func (d *recentDuplicates) forget(record leaseKey) {
	delete(d.blockers, record)
	record.partition.duplicatesFrom = max(record.partition.duplicatesFrom, record.offset+1)
}

// ExpectRemoteProducers has the queue remember its last duplicates from now on, for JobOf.
func (q *Queue) ExpectRemoteProducers() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.duplicates.isWanted {
		q.duplicates = recentDuplicates{isWanted: true, blockers: map[leaseKey]leaseKey{}}
	}
}

// JobOf is Intake.JobOf for a record with this id that has just been stored without a watch. If the queue has been restarted
// since, and the id's job has left it, the error is kafka.ErrUnknownJob.
func (q *Queue) JobOf(ctx context.Context, id string, record Place) (job Place, err error) {
	job = record
	isKnown := false
	err = q.withPartition(ctx, record, func(p *partition) error {
		blocker, isDuplicate := q.duplicates.blockers[leaseKey{p, record.Offset}]
		if isDuplicate {
			job = Place{blocker.partition.tp, blocker.offset}
		}
		isKnown = isDuplicate || record.Offset >= p.duplicatesFrom
		return nil
	})
	if isKnown || err != nil {
		return job, err
	}

	q.ExpectRemoteProducers()
	owner, err := q.Get(ctx, id)
	if err != nil {
		return record, err
	}
	return Place{owner.Record.TopicPartition, owner.Status.Offset}, nil
}
