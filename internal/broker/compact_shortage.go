package broker

import (
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A compaction learns that it does not fit only when it has filled the disk, so an attempt in each round would write gigabytes a day.
// The next attempt waits for more room or new records, or else for as long as the attempts have been failing, up to maxShortagePause.

const maxShortagePause = time.Hour

// shortage describes the compactions of a partition that have not fitted.
type shortage struct {
	began, retryAt time.Time
	free, dirty    int64 // bytes at the last attempt
}

// noteShortage notes the result of a compaction.
func (c *cleaner) noteShortage(w dirtyPartition, result error) {
	if !errors.Is(result, kafka.ErrDiskFull) {
		w.p.clean.shortage = nil
		return
	}
	now := time.Now()
	if w.p.clean.shortage == nil {
		w.p.clean.shortage = &shortage{began: now}
	}
	s := w.p.clean.shortage
	s.retryAt = now.Add(min(now.Sub(s.began), maxShortagePause))
	s.free, _, _ = c.b.o.FS.Free(c.b.o.Dir) // awaitsRoom meets the error too
	s.dirty = w.dirty
}

// awaitsRoom reports whether a partition's compaction would most likely fail again.
func (c *cleaner) awaitsRoom(p *Partition, dirty int64) bool {
	s := p.clean.shortage
	if s == nil || dirty != s.dirty || !time.Now().Before(s.retryAt) {
		return false
	}
	free, _, err := c.b.o.FS.Free(c.b.o.Dir)
	return err == nil && free <= s.free+s.free/10 // less than a tenth more is only the ebb and flow of other files
}
