package queue

import (
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/unwind"
)

// partition returns the partition tp, or nil if the queue has no such partition.
func (q *Queue) partition(tp kafka.TopicPartition) *partition { return own(q.ledger.Partition(tp)) }

// partitions returns all partitions, by topic and number.
func (q *Queue) partitions() []*partition {
	all := q.ledger.Partitions()
	partitions := make([]*partition, len(all))
	for i, p := range all {
		partitions[i] = own(p)
	}
	return partitions
}

// noteSettings applies settings that have changed. It resumes all partitions, since a new PerKey or a new window gives maintenance work
// to do.
func (q *Queue) noteSettings() {
	q.applyBounds()
	for _, p := range q.partitions() {
		p.resume()
	}
}

// addTopics adds the topics that the queue does not have yet.
func (q *Queue) addTopics(names []string) {
	known := q.ledger.Settings.Topics
	q.ledger.Settings.Topics = ledger.SortedSet(known, names)
	q.ledger.AreSettingsUnsaved = true

	q.coordinator.subscribe(q, names) // before the topics are looked up, so that no change falls in between
	q.wake()
	q.resolveTopics(known)
	for _, name := range names {
		if _, isKnown := slices.BinarySearch(known, name); !isKnown {
			for _, p := range q.ledger.Topics[name].Partitions {
				p.IsUsable() // it gets its floor
			}
		}
	}
}

// resolveTopics updates the queue's topics and partitions to match those that the host has now. It opens no log. known is sorted, and a
// topic that is not in it has just been added to the queue.
func (q *Queue) resolveTopics(known []string) {
	for _, name := range q.ledger.Settings.Topics {
		t := q.ledger.Topics[name]
		if t == nil {
			t = new(ledger.Topic)
			q.ledger.Topics[name] = t
			q.rotations[t] = new(rotation)
		}

		id, count := q.coordinator.options.Host.Topic(name)
		if id != t.ID { // created, deleted, or both
			q.replaceTopic(name, &ledger.Topic{ID: id})
			t = q.ledger.Topics[name]
		}

		for i := int32(len(t.Partitions)); int(i) < count; i++ {
			p := newPartition(q, t, kafka.TopicPartition{Topic: name, Partition: i})
			if p == nil {
				break // deleted meanwhile
			}
			_, isKnown := slices.BinarySearch(known, name)
			p.predatesQueue = !isKnown
			t.Partitions = append(t.Partitions, p.Partition)
			q.hasAllTables = false
			q.ids.NoteNewPartition()
			if q.isWatching {
				p.Log.Watch(true)
				p.resume()
			}
		}
	}
}

// replaceTopic abandons the topic with this name, and puts t in its place. If t is nil, the name is removed. A commit that is running
// keeps the old topic.
func (q *Queue) replaceTopic(name string, t *ledger.Topic) {
	old := q.ledger.Topics[name]
	old.IsDropped = true
	delete(q.rotations, old)
	for _, p := range old.Partitions {
		unwind.WarnOfForgottenUndos(p)
		own(p).abandon()
	}
	if len(old.Partitions) > 0 {
		q.noteLostChildren()
		q.leases.NoteOrphans()
	}
	if t == nil {
		delete(q.ledger.Topics, name)
		return
	}
	q.ledger.Topics[name] = t
	q.rotations[t] = new(rotation)
	q.members.ReplaceTopic(old, t)
}

// noteLostChildren makes parents and endings check their children again. Call it when a partition has lost its links, since the children
// there will never report their ends.
func (q *Queue) noteLostChildren() {
	q.notes.NoteLostChildren(q.ledger)
	q.leases.NoteLostChildren()
	for _, p := range q.ledger.Partitions() {
		q.unwinder.RecheckAll(p)
	}
}

// updateWatch turns notifications from the logs on or off. They are on while the queue is open, or has to record when records arrive.
func (q *Queue) updateWatch() {
	isOpen := q.ledger.IsOpen
	q.throttle.SetOn(isOpen)
	q.setWatch(q.ledger.Stopped == nil && (isOpen || q.ids.NeedsWatching()))
}

func (q *Queue) setWatch(on bool) {
	if q.isWatching == on {
		return
	}
	q.isWatching = on
	q.post(func(in *inbox) bool {
		in.isWatching = on
		return false
	})
	q.ids.SetWatching(on)
	for _, p := range q.ledger.Partitions() {
		p.Log.Watch(on)
	}
}

// RemoveTopics durably takes topics out of the queue, with all their jobs. It ignores topics that the queue does not have. Errors:
// kafka.ErrGroupSubscribed if a member works on one of the topics.
func (q *Queue) RemoveTopics(ctx context.Context, names []string) error {
	return q.coordinator.changeWhenIdle(ctx, q.ledger.Name, func() error {
		if err := q.dropTopics(ledger.SortedSet(names)); err != nil {
			return err
		}
		return q.Flush(ctx)
	})
}

func (q *Queue) dropTopics(names []string) error {
	if err := q.ledger.Lock(); err != nil {
		return err
	}
	defer q.ledger.UnlockAndSave()
	isNamed := func(name string) bool { return slices.Contains(names, name) }
	if err := q.members.CheckNotOpenOn(names); err != nil {
		return err
	}
	if err := q.checkNoHolder(names); err != nil {
		return err
	}
	q.members.EndSessions(names)
	q.loadAllTables() // so that replaceTopic can warn of their undos

	for _, name := range names {
		t := q.ledger.Topics[name]
		if t == nil {
			continue
		}
		q.replaceTopic(name, nil)
		q.removedTopics = append(q.removedTopics, t)
		q.ledger.AreSettingsUnsaved = true
	}
	q.ledger.Settings.Topics = slices.DeleteFunc(slices.Clone(q.ledger.Settings.Topics), isNamed)
	q.coordinator.unsubscribe(q, names)
	return nil
}

// checkRemovalsStored returns an error while the store still has the state of a removed topic. If the topic were added
// again now, that state would be loaded and then deleted.
func (q *Queue) checkRemovalsStored() error {
	if len(q.removedTopics) > 0 {
		return fmt.Errorf("%w: queue %q has not stored the removal of a topic yet", kafka.ErrMetaFailed, q.ledger.Name)
	}
	return nil
}
