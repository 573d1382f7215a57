package log

import (
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Counts are counters that outlive a log. Several logs may share them, and they may be read at any time.
type Counts struct {
	Batches, Records, Bytes atomic.Int64          // appended
	Syncs, SyncNanos        atomic.Int64          // syncs of segment files and their duration, including the time queued
	SyncTimes               kafka.SharedHistogram // of the same syncs
}

// appended counts a batch.
func (c *Counts) appended(records int32, bytes int) {
	c.Batches.Add(1)
	c.Records.Add(int64(records))
	c.Bytes.Add(int64(bytes))
}
