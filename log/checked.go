package log

import "sync/atomic"

// checkedSet holds the batches of a segment whose checksums have been verified since Open. Once is enough, and a read
// without the checksum is twice as fast. Batches that this process appended are also verified on their first read. If
// two readers race, an update may be lost, and that batch is verified again.
type checkedSet struct {
	// scanned is a range of bytes, which serves readers that go in order. The positions, below 2 GiB, are packed as
	// from<<32 | to.
	scanned atomic.Uint64
	// blocks serves random reads. It has a byte for each checkedBlock bytes, for the one batch of at least that size
	// that can begin there: 256 KiB for 1 GiB. Smaller batches are quick to verify.
	blocks atomic.Pointer[[]atomic.Uint64]
}

const checkedBlock = 4 << 10

// blockTag returns the word and the mask of the byte for the batch at pos, and what it holds once that is verified: its
// position in the block, in steps smaller than any batch. One bit would also vouch for a neighbour with a damaged length.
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

// ForgetChecks has every batch verified again at its next read.
func (l *Log) ForgetChecks() {
	l.segments.Load().each(func(s *segment) {
		s.checked.scanned.Store(0)
		s.checked.blocks.Store(nil)
	})
}
