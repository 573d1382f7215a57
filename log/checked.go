package log

import "sync/atomic"

// checkedSet holds the batches of a segment whose checksums have been verified since Open. Verifying once is enough, and a read without
// verification is twice as fast. Batches that this process appended are also verified on their first read. If two readers race, an
// update may be lost, and that batch is verified again.
type checkedSet struct {
	// scanned is a range of bytes, which serves readers that go in order. The positions, below 2 GiB, are packed as
	// from<<32 | to.
	scanned atomic.Uint64
	// blocks serves random reads. It has one byte for each block of checkedBlock bytes, so 256 KiB for a segment of 1 GiB. The byte
	// describes the batch of at least checkedBlock bytes that begins in the block; there can be only one. Smaller batches are not
	// recorded here, since they are quick to verify.
	blocks atomic.Pointer[[]atomic.Uint64]
}

const checkedBlock = 4 << 10

// blockTag locates the byte of checkedSet.blocks for the batch at pos, by word and mask. tag is the value of that byte once the batch
// is verified: the batch's position in its block, in steps smaller than any batch. A single bit would not do, because it would also
// vouch for a neighbour with a damaged length.
func blockTag(pos int64) (word int, mask, tag uint64) {
	const step = 32
	block, within := uint64(pos)/checkedBlock, uint64(pos)%checkedBlock/step
	shift := block % 8 * 8
	return int(block / 8), 0xff << shift, (within + 1) << shift
}

// has reports whether the batch of n bytes at pos has been verified.
func (c *checkedSet) has(pos, n int64) bool {
	if v := c.scanned.Load(); uint64(pos) >= v>>32 && uint64(pos) < v&(1<<32-1) {
		return true
	}
	blocks := c.blocks.Load()
	word, mask, tag := blockTag(pos)
	return n >= checkedBlock && blocks != nil && word < len(*blocks) && (*blocks)[word].Load()&mask == tag
}

// add notes that the batch of n bytes at pos, in a segment of size bytes, has been verified.
func (c *checkedSet) add(pos, n, size int64) {
	v := c.scanned.Load()
	from, to := v>>32, v&(1<<32-1)
	begin, end := uint64(pos), uint64(pos+n)
	switch {
	case from == to:
		from, to = begin, end
	case begin == to:
		to = end
	case end == from:
		from = begin
	case n >= checkedBlock:
		c.addBlock(pos, size)
	}
	c.scanned.CompareAndSwap(v, from<<32|to)
}

func (c *checkedSet) addBlock(pos, size int64) {
	blocks := c.blocks.Load()
	word, mask, tag := blockTag(pos)
	if blocks == nil || word >= len(*blocks) { // start over, with room for the segment to double
		last, _, _ := blockTag(2 * size)
		larger := make([]atomic.Uint64, last+1)
		blocks = &larger
		c.blocks.Store(blocks)
	}
	w := &(*blocks)[word]
	w.Store(w.Load()&^mask | tag)
}

// ForgetChecks discards the record of verified checksums, so that every batch is verified again at its next read.
func (l *Log) ForgetChecks() {
	l.segments.Load().each(func(s *segment) {
		s.checked.scanned.Store(0)
		s.checked.blocks.Store(nil)
	})
}
