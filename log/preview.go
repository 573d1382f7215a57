package log

import (
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// StartAfter returns the log start offset that Retain would leave. It changes nothing, and works in a read-only log.
func (l *Log) StartAfter(r Retention) int64 {
	segments := l.segments.Load()
	start := l.start.Load()
	if segments.active == nil {
		return start
	}
	sealed := segments.sealed()
	n, _ := l.expired(sealed, r)
	if n > 0 {
		start = max(start, sealed[n-1].next)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if n == len(sealed) && segments.active == l.segments.Load().active && l.allGone(segments.active, r) {
		return l.end.Load()
	}
	return start
}

// RecordsOf counts the records of an open transaction. It reads the log from the first of them on.
func (l *Log) RecordsOf(t OpenTxn) (records int64, err error) {
	c := l.NewCursor(max(t.First, l.start.Load()))
	defer c.Close()
	end := l.end.Load()
	for {
		b, err := c.Next(end)
		if b == nil || err != nil {
			return records, err
		}
		n, err := recordsBy(t.ProducerID, c.File(), b)
		if err != nil {
			return records, err
		}
		records += n
	}
}

// recordsBy counts a producer's records in a mapped batch, whose bytes may fault.
func recordsBy(producerID int64, f vfs.File, b batch.Batch) (records int64, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	if b.ProducerID() != producerID || b.Control() {
		return 0, nil
	}
	return int64(b.Count()), nil
}
