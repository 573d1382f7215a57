package queue

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Start is the offset at which a queue begins in a partition. It has the topic's id, because the topic can be deleted and
// created again before the offset is applied.
type Start struct {
	Topic  meta.TopicID
	Offset int64
}

// isIn reports whether the offset was found in this partition, which may be nil.
func (s Start) isIn(p *partition) bool { return p != nil && p.ID.Topic == s.Topic }

// SetOffsets makes a queue without members start again at these offsets, durably and atomically. The queue forgets all its jobs in those
// partitions, and adds the topics that it does not have yet. The logs must be durable up to the offsets. Errors: kafka.ErrGroupNotEmpty,
// ErrUnknownTopic.
func (q *Queue) SetOffsets(ctx context.Context, offsets map[kafka.TopicPartition]Start) error {
	return q.coordinator.changeWhenIdle(ctx, q.ledger.Name, func() error {
		if err := q.restartPartitions(offsets); err != nil {
			return err
		}
		return q.Flush(ctx)
	})
}

func (q *Queue) restartPartitions(offsets map[kafka.TopicPartition]Start) error {
	if err := q.ledger.Lock(); err != nil {
		return err
	}
	defer q.ledger.UnlockAndSave()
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
	if err := q.coordinator.checkTopics(q.Name(), names); err != nil {
		return err
	}
	q.members.EndSessions(names)
	q.addTopics(names)
	var partitions []*partition
	restarted := map[*ledger.Topic]int{}
	for tp, start := range offsets {
		if !start.isIn(q.partition(tp)) {
			return fmt.Errorf("%w: %s", kafka.ErrUnknownTopic, tp)
		}
		partitions = append(partitions, q.partition(tp))
		restarted[q.ledger.Topics[tp.Topic]]++
	}
	if err := q.loadForRestart(partitions); err != nil {
		return err
	}

	for tp, start := range offsets {
		p := q.partition(tp)
		if copied, ok := p.Log.(ledger.CopiedLog); ok {
			if err := copied.RestartAt(start.Offset); err != nil {
				return err
			}
		}
		unwind.WarnOfForgottenUndos(p.Partition)
		p.restartAt(start.Offset)
	}
	q.noteLostChildren()
	for t, count := range restarted {
		if count == len(t.Partitions) {
			t.Jobs.ClearIDs()
		}
	}
	return nil
}

// loadForRestart loads partitions on which restartAt is about to be called, without reading their stored state. After an error, all
// partitions are as they were.
func (q *Queue) loadForRestart(partitions []*partition) (err error) {
	var unloaded []*partition
	unloadedTopics := map[*ledger.Topic]bool{}
	for _, p := range partitions {
		if p.Table == nil {
			p.isRestarting = true
			unloaded = append(unloaded, p)
		}
		if p.Topic.Jobs == nil {
			unloadedTopics[p.Topic] = true
		}
	}
	for _, p := range unloaded {
		if err == nil {
			err = p.load()
		}
	}

	for _, p := range unloaded {
		p.isRestarting = false
		if err != nil {
			p.Table = nil // it lacks the stored jobs
		}
	}
	if err != nil {
		for t := range unloadedTopics {
			q.unload(t) // the replay has left out the deltas of those tables
		}
	}
	return err
}

// restartAt forgets all state of a loaded partition: the offsets below this one are finished, and the others have never
// been read. Leases are lost.
func (p *partition) restartAt(offset int64) {
	p.Table.Clear(offset)
	p.restart()
}

// restartAfterRepair is restartAt, except that the jobs keep their notes and their parents.
func (p *partition) restartAfterRepair(offset int64) {
	p.Table.ClearButNotes(offset)
	p.restart()
}

// dropLostTable restarts an attached partition whose table a repair has marked.
func (p *partition) dropLostTable() error {
	from, isLost, err := p.Queue.Store.JobsLost(p.ID, p.Queue.Name)
	if isLost && err == nil {
		floor, _ := p.Table.Floor() // after an error it is only lower
		p.restartAfterRepair(max(min(from, floor), p.Bounds.Start))
	}
	return err
}

// restart resets what the partition and the parts keep in memory, and revokes the partition's leases. The caller has just cleared the
// table.
func (p *partition) restart() {
	p.endAtAttach = p.Bounds.End
	q := p.queue
	p.Restarts++
	p.IsAttached = true
	p.IsRecovered = true
	p.Failure = clock.Fault{}
	p.TableFailure = clock.Fault{}
	p.Records.Drop()
	p.hasStoredRuns = true
	p.cleanedBefore = p.cleanerPoint()
	p.readAhead = readAhead{}
	p.trimAt = 0

	q.ledger.Edits++
	q.ids.Restart(p.Partition)
	q.notes.Restart(p.Partition)
	q.unwinder.RecheckAll(p.Partition)
	q.Waits.Outdate()
	q.poison.Drop(p.Partition)
	q.resetTally()
	q.leases.Revoke(p.Partition)

	p.MarkUnsaved()
	p.resume()
}
