package stream

import "cmp"

// TopicMetrics holds the size of a topic, and what its bound has done since Open.
type TopicMetrics struct {
	Partitions int
	// Bytes is the size of its records in the segment files, after compression.
	Bytes int64
	// MaxBacklogBytes is the topic's bound for each partition, or 0.
	MaxBacklogBytes int64
	// Refused counts the records that have failed at that bound, and each retry of a Kafka client. Blocked is the number of calls that
	// wait for room now.
	Refused int64
	Blocked int
	// Dropped counts the records of Kafka clients with acks=0 that this bound or that of a queue has refused. They are lost, and their
	// producers do not know.
	Dropped int64
}

// measureDisk sets the sizes and the states of partitions, as far as they are known.
func (e *Engine) measureDisk(m *Metrics) error {
	topics, err := e.b.Catalog.Topics()
	if err != nil {
		return err
	}
	space, err := e.b.DiskUse()
	m.DiskBytes = space.Store
	m.FreeBytes = space.Free
	m.CapacityBytes = space.Capacity

	m.PartitionStates = map[PartitionState]int{
		PartitionOK: 0, PartitionDiskFull: 0, PartitionDamaged: 0, PartitionFailed: 0, PartitionStalled: 0,
		PartitionDeleting: len(e.b.Catalog.FailedDeletions()),
	}
	if e.b.MetaFailure() != nil {
		m.PartitionStates[PartitionFailed]++
	}
	m.ByTopic = make(map[string]TopicMetrics, len(topics))
	for _, t := range topics {
		bytes, unknown := t.Measure(m.PartitionStates)
		err = cmp.Or(err, unknown)
		counts := t.BoundCounts()
		m.ByTopic[t.Name()] = TopicMetrics{
			Partitions: t.PartitionCount(), Bytes: bytes, MaxBacklogBytes: t.Settings().MaxBacklogBytes,
			Refused: counts.Refused, Blocked: counts.Waiting, Dropped: counts.Dropped,
		}
		m.DiskBytes += bytes
	}
	return err
}
