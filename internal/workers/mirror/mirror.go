// Package mirror keeps copies of a cluster's committed records in a metadata store, and shows them to internal/queue as logs. So
// a queue on Kafka never waits for the network under its lock, and its jobs do not depend on the retention of their topics. It
// knows no network: package elected brings the records.
//
// # Invariants
//
//   - A copy has the topic id, the partition and the offset of its record.
//   - The store has a copy before the queue can see it. So each state of the store has the records of all its jobs.
//   - A copy is removed only after the store has recorded the end of its job.
//   - The end of a log goes back only before the queue is loaded, or under the queue's lock.
//
// Locks: the queue's, then Mirror.mu or Partition.mu, then the store's.
package mirror

import (
	"maps"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Mirror has the methods of queue.Host, except for Copy. Its zero value has no topics. It is safe for concurrent use, but only one
// call of Extend or Remove may run at a time.
type Mirror struct {
	store *meta.Store
	mu    struct {
		sync.Mutex
		topics map[string][]*Partition // no list is empty
	}
}

// Load reads the topics from a store whose queue has not been loaded. It drops the jobs of Partition.MarkLost.
func (m *Mirror) Load(store *meta.Store) error {
	m.store = store
	stored, err := store.MirroredTopics()
	if err != nil {
		return err
	}
	topics := map[string][]*Partition{}
	for name, t := range stored {
		for n := range int32(t.Partitions) {
			p := m.newPartition(name, t.ID, n)
			if err := p.load(); err != nil {
				return err
			}
			topics[name] = append(topics[name], p)
		}
	}
	m.mu.Lock()
	m.mu.topics = topics
	m.mu.Unlock()
	// A commit of the queue may have overtaken a Remove.
	return store.DropStrayQueueState(func(id meta.TopicID) bool { return m.withID(id) != nil })
}

// HasLoss reports whether Load would drop jobs.
func HasLoss(store *meta.Store) (bool, error) {
	topics, err := store.MirroredTopics()
	for _, t := range topics {
		for n := range int32(t.Partitions) {
			if at, err := store.MirrorPosition(meta.PartitionID{Topic: t.ID, Partition: n}); at.LostFrom != nil || err != nil {
				return err == nil, err
			}
		}
	}
	return false, err
}

// MarkOpened records the present end of each partition as the offset at which the queue is opened. Call it before loading the
// queue. The queue dates the earlier records by their timestamps, as an engine does after a restart.
func (m *Mirror) MarkOpened() {
	for _, p := range m.All() {
		p.mu.Lock()
		p.mu.openedAt = p.mu.at.End
		p.mu.Unlock()
	}
}

// All returns the partitions of all topics.
func (m *Mirror) All() (partitions []*Partition) {
	for _, topic := range m.Topics() {
		partitions = append(partitions, m.Partitions(topic)...)
	}
	return partitions
}

// Uncopied returns how many records the queue counts as ready although they are not copied yet; see Partition.NoteBacklog.
func (m *Mirror) Uncopied() (records int64) {
	for _, p := range m.All() {
		p.mu.Lock()
		records += max(p.mu.backlogEnd-p.mu.at.End, 0)
		p.mu.Unlock()
	}
	return records
}

func (m *Mirror) newPartition(topic string, id meta.TopicID, n int32) *Partition {
	p := &Partition{
		Topic: topic, Partition: n,
		id: meta.PartitionID{Topic: id, Partition: n}, store: m.store,
	}
	p.mu.lastTime = kafka.NoTimestamp
	return p
}

// Topics returns the names of the topics, sorted.
func (m *Mirror) Topics() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Sorted(maps.Keys(m.mu.topics))
}

// Partitions returns the partitions of a topic. The caller must not change the list.
func (m *Mirror) Partitions(topic string) []*Partition {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.topics[topic]
}

// Partition returns a partition of the mirror, or nil if there is none.
func (m *Mirror) Partition(tp kafka.TopicPartition) *Partition {
	return numbered(m.Partitions(tp.Topic), tp.Partition)
}

func numbered(partitions []*Partition, n int32) *Partition {
	if n < 0 || int(n) >= len(partitions) {
		return nil
	}
	return partitions[n]
}

func (m *Mirror) withID(id meta.TopicID) []*Partition {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, partitions := range m.mu.topics {
		if partitions[0].id.Topic == id {
			return partitions
		}
	}
	return nil
}

// Extend adds a topic, or further partitions of one. Their copies begin at these offsets, of which there is at least one.
func (m *Mirror) Extend(topic string, id meta.TopicID, starts []int64) error {
	partitions := slices.Clone(m.Partitions(topic))
	b := m.store.NewBatch()
	for _, start := range starts {
		p := m.newPartition(topic, id, int32(len(partitions)))
		p.mu.at = emptyAt(start)
		b.SetMirrorPosition(p.id, p.mu.at)
		partitions = append(partitions, p)
	}
	b.SetMirroredTopic(topic, meta.MirroredTopic{ID: id, Partitions: len(partitions)})
	if err := b.Commit(false); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.topics[topic] = partitions
	return nil
}

// Remove drops a topic with its copies and its jobs. The mirror must have the topic.
func (m *Mirror) Remove(topic string) error {
	m.mu.Lock()
	partitions := m.mu.topics[topic]
	delete(m.mu.topics, topic)
	m.mu.Unlock()
	for _, p := range partitions {
		p.remove()
	}
	b := m.store.NewBatch()
	b.DeleteMirroredTopic(topic, partitions[0].id.Topic)
	return b.Commit(false)
}

// Topic implements queue.Host.
func (m *Mirror) Topic(name string) (meta.TopicID, int) {
	partitions := m.Partitions(name)
	if partitions == nil {
		return meta.TopicID{}, 0
	}
	return partitions[0].id.Topic, len(partitions)
}

// Log implements queue.Host.
func (m *Mirror) Log(id meta.PartitionID, wake func()) ledger.Log {
	p := numbered(m.withID(id.Topic), id.Partition)
	if p == nil {
		return nil
	}
	return &reader{p, wake}
}

// Used implements queue.Host.
func (m *Mirror) Used(id meta.TopicID) (used []int32) {
	for _, p := range m.withID(id) {
		used = append(used, p.Partition)
	}
	return used
}

// Estimate implements queue.Host.
func (m *Mirror) Estimate(id meta.PartitionID, from, to int64) (records, first int64, err error) {
	log := m.Log(id, nil)
	if log == nil {
		return 0, kafka.NoTimestamp, nil
	}
	return log.Count(from, to)
}

// Reserve implements queue.Host. The cluster has the groups, and Extend has got their offsets.
func (m *Mirror) Reserve(_, _ string, _ meta.Queue, register func()) error {
	register()
	return nil
}

// Space implements queue.Host. The caller of Append leaves room for the jobs of its records.
func (m *Mirror) Space() ledger.Space { return ledger.SpaceAmple }
