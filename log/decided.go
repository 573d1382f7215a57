package log

import (
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/vfs"
)

// undone are aborted transactions, by producer, each producer's in the order of their offsets.
type undone map[int64][]index.AbortedTxn

// take adds transactions, which come in the order of their markers.
func (u *undone) take(ts []index.AbortedTxn) {
	if len(ts) == 0 {
		return
	}
	*u = make(undone)
	for _, t := range ts {
		(*u)[t.ProducerID] = append((*u)[t.ProducerID], t)
	}
}

// has reports whether a batch holds records of one of them.
func (u undone) has(b batch.Batch) bool {
	if len(u) == 0 || !b.Transactional() || b.Control() {
		return false
	}
	ts := u[b.ProducerID()]
	i, _ := slices.BinarySearchFunc(ts, b.BaseOffset(), func(t index.AbortedTxn, offset int64) int {
		if t.LastOffset < offset {
			return -1
		}
		return 1
	})
	return i < len(ts) && ts[i].FirstOffset <= b.BaseOffset()
}

// AbortFilter tells a reader of committed records which batches hold others. The zero value is ready; it is for one
// reader that goes forward, and may be used again anywhere in the same log.
type AbortFilter struct {
	undone   undone
	from, to int64 // offsets that undone is of
	all      []index.AbortedTxn
}

// decidedAtOnce is of how many offsets it is remembered what was aborted: a transaction takes 32 bytes.
const decidedAtOnce = 1 << 20

// Aborted reports whether a batch that c has just returned is of an aborted transaction; limit, which is behind the
// batch, is not above the last stable offset.
func (d *AbortFilter) Aborted(c *Cursor, b batch.Batch, limit int64) (aborted bool, err error) {
	defer vfs.Catch(vfs.Arm(), c.File(), &err)
	if !b.Transactional() || b.Control() {
		return false, nil
	}
	if base := b.BaseOffset(); base < d.from || b.LastOffset() >= d.to {
		d.undone = nil
		d.from, d.to = base, min(limit, max(base+decidedAtOnce, b.LastOffset()+1)) // the batch may be damaged, and say anything
		if d.all, err = c.l.Aborted(d.all[:0], d.from, d.to); err != nil {
			d.from, d.to = 0, 0
			return false, err
		}
		if b.LastOffset() < c.l.start.Load() {
			// the segment has been taken away meanwhile, and nobody knows any more what it says
			d.from, d.to = 0, 0
			return false, c.outOfRange(c.l.end.Load())
		}
		d.undone.take(d.all)
	}
	return d.undone.has(b), nil
}
