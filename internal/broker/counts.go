package broker

import (
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/log"
)

// Counts holds totals over all partitions since the engine was opened.
type Counts struct {
	Topics, Partitions      int
	Batches, Records, Bytes int64 // appended
	Syncs                   int64 // of segment files and of the journal
	SyncTime                time.Duration
	SyncTimes               kafka.Histogram
	Clamped                 int64 // offsets past the log end; see Offsets.ReportClamped
}

// logCounts holds the counters of all logs. They share a fixed number of stripes: the sum then costs the same for any
// number of partitions, and two busy logs rarely write to one cache line.
type logCounts struct {
	turn    atomic.Uint32
	stripes [64]struct {
		log.Counts
		_ [64]byte
	}
}

// next returns the stripe for a log that is being opened.
func (c *logCounts) next() *log.Counts {
	return &c.stripes[c.turn.Add(1)%uint32(len(c.stripes))].Counts
}

// Counts returns the current totals.
func (b *Broker) Counts() Counts {
	c := Counts{Clamped: b.Offsets.clamped.Load()}
	for i := range b.logCounts.stripes {
		stripe := &b.logCounts.stripes[i]
		c.Batches += stripe.Batches.Load()
		c.Records += stripe.Records.Load()
		c.Bytes += stripe.Bytes.Load()
		c.Syncs += stripe.Syncs.Load()
		c.SyncTime += time.Duration(stripe.SyncNanos.Load())
		c.SyncTimes = c.SyncTimes.Plus(stripe.SyncTimes.Snapshot())
	}
	if b.journal != nil {
		c.Syncs += b.journal.Syncs.Load()
		c.SyncTime += time.Duration(b.journal.SyncNanos.Load())
		c.SyncTimes = c.SyncTimes.Plus(b.journal.SyncTimes.Snapshot())
	}
	b.Catalog.topics.RLock()
	defer b.Catalog.topics.RUnlock()
	c.Topics = len(b.Catalog.topics.byName)
	c.Partitions = b.Catalog.topics.partitions
	return c
}
