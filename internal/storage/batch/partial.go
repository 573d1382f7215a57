package batch

import (
	"encoding/binary"
	"hash/crc32"
	"sync"
)

// PartCache allows partial reads, which copy and check a few records of a batch instead of all of it. For a batch that has passed
// Check, it remembers the part checksums: the running checksum at some boundaries between records. The bytes between two
// boundaries are valid if continuing the first checksum over them yields the second. For those bytes, this proves as much as
// Check does. Without partial reads, reading one record at random (the benchmark's row P10) takes more than twice as long.
//
// Part checksums are found by the batch's checksum, and say nothing of where the batch is stored. So they cannot go
// stale: other bytes fail the comparison. The zero value is ready, and safe for concurrent use.
type PartCache struct {
	mu struct {
		sync.RWMutex
		byCRC   map[uint32]*partChecksums
		offered int // batches that came when the map was full
	}
}

const (
	// partsPerBatch is the number of parts of about equal size into which a batch is divided.
	partsPerBatch = 16
	// maxCachedBatches bounds the memory at about 10 MiB. It covers 512 MiB of batches of the default size.
	maxCachedBatches = 1 << 15
	// admitOneIn slows the turnover of a full map. Where reads spread over far more batches than it holds, most new
	// entries would be dropped before their first use.
	admitOneIn = 16
	// minPartedBatch is the size in bytes below which a batch is checked as quickly as its entry is found.
	minPartedBatch = 4 << 10
)

// partChecksums holds boundaries in ascending order. The first is the end of the header. Unused elements repeat the end of the batch.
type partChecksums [partsPerBatch + 1]boundary

// boundary is a position between two records.
type boundary struct {
	pos       int32
	records   int32  // before pos
	lastDelta int32  // the last offset delta that those records take; -1: none
	crc       uint32 // of the batch up to pos
}

// WorthPartialRead reports whether ReadPartial would let a reader of that many records skip most of the batch.
func (b Batch) WorthPartialRead(records int) bool {
	return len(b) >= minPartedBatch && b.Codec() == None && records <= int(b.Count())/2
}

// Add remembers the part checksums of b, which has passed Check and cannot change meanwhile. It may drop those of
// another batch. A batch whose records do not parse gets none.
func (c *PartCache) Add(b Batch) {
	if !c.admits() {
		return
	}
	made := partChecksumsOf(b)
	if made == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.byCRC == nil {
		c.mu.byCRC = map[uint32]*partChecksums{}
	}
	if len(c.mu.byCRC) >= maxCachedBatches {
		for crc := range c.mu.byCRC { // starts at random
			delete(c.mu.byCRC, crc)
			break
		}
	}
	c.mu.byCRC[b.CRC()] = made
}

// admits reports whether the batch that is offered now should get an entry.
func (c *PartCache) admits() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.byCRC) < maxCachedBatches {
		return true
	}
	c.mu.offered++
	return c.mu.offered%admitOneIn == 0
}

func (c *PartCache) find(crc uint32) *partChecksums {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.mu.byCRC[crc]
}

// partChecksumsOf returns the part checksums of b, or nil if its records do not parse.
func partChecksumsOf(b Batch) *partChecksums {
	var spans [32]Span
	made := new(partChecksums)
	made[0] = boundary{pos: HeaderSize, lastDelta: -1, crc: crc32.Checksum(b[posAttributes:HeaderSize], castagnoli)}
	it := b.Iter()
	for i := 1; i < len(made); i++ {
		goal := len(b) - (len(b)-HeaderSize)/partsPerBatch*(partsPerBatch-i)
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
func (p *partChecksums) around(first, last int64) (from, to boundary) {
	i := 0
	for i < partsPerBatch-1 && int64(p[i+1].lastDelta) < first {
		i++
	}
	k := i + 1
	for k < partsPerBatch && int64(p[k].lastDelta) < last {
		k++
	}
	return p[i], p[k]
}

// ReadPartial copies the records of b that have the n offsets from offset on, and some neighbours, to *buf and checks the
// copy. b need not have passed Check. The result is nil if b has no part checksums, or those bytes do not match them.
//
// The result is a batch with b's header whose last offset and count are those of the copy. Its records can be read,
// but it does not pass Check.
func (c *PartCache) ReadPartial(b Batch, offset int64, n int, buf *[]byte) Batch {
	*buf = append((*buf)[:0], b[:HeaderSize]...)
	h := Batch(*buf)
	known := c.find(h.CRC())
	if known == nil || int(known[partsPerBatch].pos) != len(b) || h.Size() != len(b) || h[posMagic] != magic {
		return nil
	}
	if crc32.Checksum(h[posAttributes:], castagnoli) != known[0].crc || h.BaseOffset() < 0 || h.LastOffset() < offset {
		return nil
	}
	first := max(offset-h.BaseOffset(), 0)
	from, to := known.around(first, first+int64(n)-1)
	*buf = append(*buf, b[from.pos:to.pos]...)
	partial := Batch(*buf)
	if crc32.Update(from.crc, castagnoli, partial[HeaderSize:]) != to.crc {
		return nil
	}
	binary.BigEndian.PutUint32(partial[posLength:], uint32(len(partial)-lengthEnd))
	binary.BigEndian.PutUint32(partial[posLastOffsetDelta:], uint32(to.lastDelta))
	binary.BigEndian.PutUint32(partial[posCount:], uint32(to.records-from.records))
	return partial
}
