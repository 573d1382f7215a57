package batch

import (
	"encoding/binary"
	"hash/crc32"
	"sync"
)

// Outlines lets a reader copy and check a few records of a batch, instead of all of it. For a batch that has passed
// Check, it remembers the running checksum at some boundaries between records. The bytes between two of them are right
// if they lead from one checksum to the other, which proves as much of them as Check does.
//
// An outline is found by the batch's checksum, and says nothing of where the batch is stored. So none can go stale:
// other bytes fail the comparison. The zero value is ready, and safe for concurrent use.
type Outlines struct {
	mu struct {
		sync.RWMutex
		byCRC   map[uint32]*outline
		offered int // batches that came when the map was full
	}
}

const (
	// outlineParts is the number of parts of about equal size into which a batch is divided.
	outlineParts = 16
	// maxOutlines bounds the memory at about 10 MiB. It covers 512 MiB of batches of the default size.
	maxOutlines = 1 << 15
	// admitOneIn slows the turnover of a full map. Where reads spread over far more batches than it holds, most new
	// outlines would be dropped before their first use.
	admitOneIn = 16
	// minOutlined is the size in bytes below which a batch is checked as quickly as its outline is found.
	minOutlined = 4 << 10
)

// outline holds boundaries in ascending order. The first is the end of the header. The end of the batch fills all
// places that are left.
type outline [outlineParts + 1]boundary

// boundary is a position between two records.
type boundary struct {
	pos       int32
	records   int32  // before pos
	lastDelta int32  // the last offset delta that those records take; -1: none
	crc       uint32 // of the batch up to pos
}

// WorthExcerpt reports whether Excerpt would spare a reader of that many records most of the batch.
func (b Batch) WorthExcerpt(records int) bool {
	return len(b) >= minOutlined && b.Codec() == None && records <= int(b.Count())/2
}

// Add remembers the outline of b, which has passed Check and cannot change meanwhile. It may drop another one for it.
// A batch whose records do not parse gets none.
func (o *Outlines) Add(b Batch) {
	if !o.admits() {
		return
	}
	made := outlineOf(b)
	if made == nil {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.byCRC == nil {
		o.mu.byCRC = map[uint32]*outline{}
	}
	if len(o.mu.byCRC) >= maxOutlines {
		for crc := range o.mu.byCRC { // starts at random
			delete(o.mu.byCRC, crc)
			break
		}
	}
	o.mu.byCRC[b.CRC()] = made
}

// admits reports whether the batch that is offered now should get an outline.
func (o *Outlines) admits() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.mu.byCRC) < maxOutlines {
		return true
	}
	o.mu.offered++
	return o.mu.offered%admitOneIn == 0
}

func (o *Outlines) find(crc uint32) *outline {
	o.mu.RLock()
	defer o.mu.RUnlock()
	return o.mu.byCRC[crc]
}

// outlineOf returns the outline of b, or nil if its records do not parse.
func outlineOf(b Batch) *outline {
	var spans [32]Span
	made := new(outline)
	made[0] = boundary{pos: HeaderSize, lastDelta: -1, crc: crc32.Checksum(b[posAttributes:HeaderSize], castagnoli)}
	it := b.Iter()
	for i := 1; i < len(made); i++ {
		goal := len(b) - (len(b)-HeaderSize)/outlineParts*(outlineParts-i)
		for it.pos < goal && !it.Done() {
			it.Spans(spans[:], goal-it.pos)
		}
		lastDelta := int32(it.lastDelta)
		if it.Done() {
			lastDelta = b.LastOffsetDelta() // compaction may have removed the last records
		}
		if it.Err() != nil {
			return nil
		}
		before := made[i-1]
		made[i] = boundary{
			pos: int32(it.pos), records: b.Count() - int32(it.left), lastDelta: lastDelta,
			crc: crc32.Update(before.crc, castagnoli, b[before.pos:it.pos]),
		}
	}
	if !it.Done() {
		return nil
	}
	return made
}

// around returns the nearest boundaries that enclose the offset deltas from first to last.
func (l *outline) around(first, last int64) (from, to boundary) {
	i := 0
	for i < outlineParts-1 && int64(l[i+1].lastDelta) < first {
		i++
	}
	k := i + 1
	for k < outlineParts && int64(l[k].lastDelta) < last {
		k++
	}
	return l[i], l[k]
}

// Excerpt copies the records of b that have the n offsets from offset on, and some neighbours, to *buf and checks the
// copy. b need not have passed Check. The result is nil if b has no outline, or differs from it in those bytes.
//
// The result is a batch with b's header whose last offset and count are those of the excerpt. Its records can be read,
// but it does not pass Check.
func (o *Outlines) Excerpt(b Batch, offset int64, n int, buf *[]byte) Batch {
	*buf = append((*buf)[:0], b[:HeaderSize]...)
	h := Batch(*buf)
	known := o.find(h.CRC())
	if known == nil || int(known[outlineParts].pos) != len(b) || h.Size() != len(b) || h[posMagic] != magic {
		return nil
	}
	if crc32.Checksum(h[posAttributes:], castagnoli) != known[0].crc || h.BaseOffset() < 0 || h.LastOffset() < offset {
		return nil
	}
	first := max(offset-h.BaseOffset(), 0)
	from, to := known.around(first, first+int64(n)-1)
	*buf = append(*buf, b[from.pos:to.pos]...)
	excerpt := Batch(*buf)
	if crc32.Update(from.crc, castagnoli, excerpt[HeaderSize:]) != to.crc {
		return nil
	}
	binary.BigEndian.PutUint32(excerpt[posLength:], uint32(len(excerpt)-lengthEnd))
	binary.BigEndian.PutUint32(excerpt[posLastOffsetDelta:], uint32(to.lastDelta))
	binary.BigEndian.PutUint32(excerpt[posCount:], uint32(to.records-from.records))
	return excerpt
}
