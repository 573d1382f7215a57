package records

import (
	"sort"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// Batch finds the records of a batch by offset, without decoding it from its start each time.
type Batch struct {
	batch.Batch
	partition *Partition
	last      int64   // LastOffset, without a look at the bytes
	isPartial bool    // the log may have records that it lacks
	wasCached bool    // it has come from the cache
	countedIn int64   // the value of Reader.resets at which it was last read
	cursor    *cursor // nil before the first Find, and if the batch has only one record

	newer, older *Batch // in the cache; nil if it is not there
}

func newBatch(p *Partition, b batch.Batch) *Batch {
	return &Batch{Batch: b, partition: p, last: b.LastOffset()}
}

// WasCached reports whether the batch has come from the cache.
func (b *Batch) WasCached() bool { return b.wasCached }

// cursor is how far a batch has been read.
type cursor struct {
	at    position   // after the last record found
	marks []position // every markInterval offsets
}

// position is an iterator whose next record is the first at or after offset.
type position struct {
	offset int64
	iter   batch.Iter
}

// markInterval bounds the records that Find decodes to go back in a batch.
const markInterval = 64

// has reports whether the batch can tell what the log has at an offset within its bounds.
func (b *Batch) has(offset int64) bool {
	if !b.isPartial {
		return true
	}
	var r batch.Record
	return b.Find(offset, &r) && r.Offset == offset
}

// Find reads the first record at or after offset, and reports whether there is one.
func (b *Batch) Find(offset int64, r *batch.Record) bool {
	if b.Count() == 1 { // as from a producer that waits for each record
		only := b.Iter()
		return only.Next(r) && r.Offset >= offset
	}
	if b.cursor == nil {
		b.cursor = &cursor{at: position{b.BaseOffset(), b.Iter()}}
	}
	c := b.cursor
	marked := b.BaseOffset()
	if len(c.marks) > 0 {
		marked = c.marks[len(c.marks)-1].offset
	}

	if offset < c.at.offset || offset >= c.at.offset+markInterval { // start again at the last mark that is not after it
		c.at = position{b.BaseOffset(), b.Iter()}
		if i := sort.Search(len(c.marks), func(i int) bool { return c.marks[i].offset > offset }); i > 0 {
			c.at = c.marks[i-1]
		}
	}

	for c.at.iter.Next(r) {
		c.at.offset = r.Offset + 1
		if c.at.offset >= marked+markInterval {
			c.marks = append(c.marks, c.at)
			marked = c.at.offset
		}
		if r.Offset >= offset {
			return true
		}
	}
	return false
}
