package log

import (
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// abortedSet holds aborted transactions by producer id, in offset order.
type abortedSet map[int64][]index.AbortedTxn

// fill sets the transactions, which come in the order of their markers.
func (u *abortedSet) fill(ts []index.AbortedTxn) {
	if len(ts) == 0 {
		return
	}
	*u = make(abortedSet)
	for _, t := range ts {
		(*u)[t.ProducerID] = append((*u)[t.ProducerID], t)
	}
}

// has reports whether a batch belongs to one of the transactions.
func (u abortedSet) has(b batch.Batch) bool {
	if len(u) == 0 || !b.Transactional() || b.Control() {
		return false
	}
	ts := u[b.ProducerID()]
	i, _ := slices.BinarySearchFunc(ts, b.BaseOffset(), func(t index.AbortedTxn, offset int64) int {
		if t.LastOffset <= offset { // equal: the batch after a lost marker
			return -1
		}
		return 1
	})
	return i < len(ts) && ts[i].FirstOffset <= b.BaseOffset()
}

// AbortFilter finds the aborted batches for one reader of committed records. The zero value is ready. It is fastest
// when the reader moves forward, and works anywhere in the same log.
type AbortFilter struct {
	aborted  abortedSet
	from, to int64 // offsets that the set covers
	all      []index.AbortedTxn
	// replaced is the reader's segment if compaction had already replaced that segment when aborted was filled. The old segment may
	// hold batches of aborted transactions that the log no longer knows.
	replaced *segment
}

// abortFilterSpan is how many offsets an AbortFilter covers at a time. A transaction takes 32 bytes.
const abortFilterSpan = 1 << 20

// Aborted reports whether the batch that c has just returned belongs to an aborted transaction. limit must be after the
// batch and must not exceed the last stable offset. A batch that compaction has removed meanwhile may count as aborted.
func (d *AbortFilter) Aborted(c *Cursor, b batch.Batch, limit int64) (aborted bool, err error) {
	defer vfs.Catch(vfs.Arm(), c.File(), &err)
	if !b.Transactional() || b.Control() {
		return false, nil
	}
	if base := b.BaseOffset(); base < d.from || b.LastOffset() >= d.to {
		d.aborted = nil
		// the batch may be damaged, so its header cannot be trusted
		d.from, d.to = base, min(limit, max(base+abortFilterSpan, b.LastOffset()+1))
		if d.all, err = c.l.Aborted(d.all[:0], d.from, d.to); err != nil {
			d.from, d.to = 0, 0
			return false, err
		}
		if b.LastOffset() < c.l.start.Load() {
			// the segment has been removed meanwhile, with its index
			d.from, d.to = 0, 0
			return false, c.outOfRange(c.l.end.Load())
		}
		d.aborted.fill(d.all)
		d.replaced = nil
		if !c.l.segments.Load().has(c.s) {
			d.replaced = c.s
		}
	}
	if aborted = d.aborted.has(b); aborted || c.s != d.replaced {
		return aborted, nil
	}
	return c.l.compactedAway(b.LastOffset())
}

// compactedAway reports whether the batch that holds offset has no records any more.
func (l *Log) compactedAway(offset int64) (gone bool, err error) {
	c := l.NewCursor(offset)
	defer c.Close()
	b, err := c.Next(offset + 1)
	if b == nil || err != nil {
		return err == nil, err
	}
	defer vfs.Catch(vfs.Arm(), c.File(), &err)
	return b.Empty(), nil
}
