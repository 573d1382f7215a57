package stream

import "cmp"

// TopicMetrics holds the size of a topic.
type TopicMetrics struct {
	Partitions int
	// Bytes is the size of its records in the segment files, after compression.
	Bytes int64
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
		PartitionOK: 0, PartitionDiskFull: 0, PartitionDamaged: 0, PartitionFailed: 0,
		PartitionDeleting: len(e.b.Catalog.FailedDeletions()),
	}
	if e.b.MetaFailure() != nil {
		m.PartitionStates[PartitionFailed]++
	}
	m.ByTopic = make(map[string]TopicMetrics, len(topics))
	for _, t := range topics {
		bytes, unknown := t.Measure(m.PartitionStates)
		err = cmp.Or(err, unknown)
		m.ByTopic[t.Name()] = TopicMetrics{Partitions: t.PartitionCount(), Bytes: bytes}
		m.DiskBytes += bytes
	}
	return err
}
