package broker

import "time"

// Counts holds totals over all partitions since the engine was opened.
type Counts struct {
	Topics, Partitions      int
	Batches, Records, Bytes int64 // appended
	Syncs                   int64 // of segment files
	SyncTime                time.Duration
	Clamped                 int64 // offsets past the log end; see Broker.Clamped
}

// accumulate adds the counters of a partition.
func (c *Counts) accumulate(p *Partition) {
	c.Batches += p.counts.Batches.Load()
	c.Records += p.counts.Records.Load()
	c.Bytes += p.counts.Bytes.Load()
	c.Syncs += p.counts.Syncs.Load()
	c.SyncTime += time.Duration(p.counts.SyncNanos.Load())
}

// Counts returns the current totals.
func (b *Broker) Counts() Counts {
	b.topics.RLock()
	defer b.topics.RUnlock()
	c := b.topics.deletedCounts
	c.Clamped = b.clamped.Load()
	c.Topics = len(b.topics.byName)
	for _, t := range b.topics.byName {
		ps := t.Partitions()
		c.Partitions += len(ps)
		for _, p := range ps {
			c.accumulate(p)
		}
	}
	return c
}
