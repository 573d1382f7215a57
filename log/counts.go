package log

import "sync/atomic"

// Counts are a partition's counters since the engine was opened. They outlive a reopened log and may be read at any
// time.
type Counts struct {
	Batches, Records, Bytes atomic.Int64 // appended
	Syncs, SyncNanos        atomic.Int64 // syncs of segment files and their duration, including the time queued
}

// appended counts a batch. The log is locked, so a load and a store suffice, and they cost less than an atomic add.
func (c *Counts) appended(records int32, bytes int) {
	c.Batches.Store(c.Batches.Load() + 1)
	c.Records.Store(c.Records.Load() + int64(records))
	c.Bytes.Store(c.Bytes.Load() + int64(bytes))
}
