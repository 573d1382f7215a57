package records

import (
	"sort"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// Batch finds the records of a batch by offset, without decoding it from its start each time.
type Batch struct {
	batch.Batch
	partition *Partition
	last      int64      // LastOffset, without a look at the bytes
	isPartial bool       // the log may have records that it lacks
	wasCached bool       // it has come from the cache
	countedIn int64      // the value of Reader.resets at which it was last read
	at        position   // after the last record found
	marks     []position // every markInterval offsets, as far as the batch has been read

	newer, older *Batch // in the cache; nil if it is not there
}

func newBatch(p *Partition, b batch.Batch) *Batch {
	return &Batch{Batch: b, partition: p, last: b.LastOffset(), at: position{b.BaseOffset(), b.Iter()}}
}

// WasCached reports whether the batch has come from the cache.
func (b *Batch) WasCached() bool { return b.wasCached }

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
	marked := b.BaseOffset()
	if len(b.marks) > 0 {
		marked = b.marks[len(b.marks)-1].offset
	}

	if offset < b.at.offset || offset >= b.at.offset+markInterval { // start again at the last mark that is not after it
		b.at = position{b.BaseOffset(), b.Iter()}
		if i := sort.Search(len(b.marks), func(i int) bool { return b.marks[i].offset > offset }); i > 0 {
			b.at = b.marks[i-1]
		}
	}

	for b.at.iter.Next(r) {
		b.at.offset = r.Offset + 1
		if b.at.offset >= marked+markInterval {
			b.marks = append(b.marks, b.at)
			marked = b.at.offset
		}
		if r.Offset >= offset {
			return true
		}
	}
	return false
}
