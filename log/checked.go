package log

import "sync/atomic"

// checkedSet holds the batches of a segment whose checksums have been verified since Open. Once is enough, and a read
// without the checksum is twice as fast. Batches that this process appended are also verified on their first read. If
// two readers race, an update may be lost, and that batch is verified again.
type checkedSet struct {
	// scanned is a range of bytes, which serves readers that go in order. The positions, below 2 GiB, are packed as
	// from<<32 | to.
	scanned atomic.Uint64
	// blocks serves random reads. It has a bit for each checkedBlock bytes, for the one batch of at least that size that
	// can begin there: 32 KiB for 1 GiB. Smaller batches are quick to verify.
	blocks atomic.Pointer[[]atomic.Uint64]
}

const checkedBlock = 4 << 10

// blockBit returns the word and the bit for the batch at pos.
func blockBit(pos int64) (word int, bit uint64) {
	return int(pos / checkedBlock / 64), 1 << (pos / checkedBlock % 64)
}

// has reports whether the batch of n bytes at pos has been verified.
func (c *checkedSet) has(pos, n int64) bool {
	if v := c.scanned.Load(); uint64(pos) >= v>>32 && uint64(pos) < v&(1<<32-1) {
		return true
	}
	blocks := c.blocks.Load()
	word, bit := blockBit(pos)
	return n >= checkedBlock && blocks != nil && word < len(*blocks) && (*blocks)[word].Load()&bit != 0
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
	word, bit := blockBit(pos)
	if blocks == nil || word >= len(*blocks) { // start over, with room for the segment to double
		last, _ := blockBit(2 * size)
		larger := make([]atomic.Uint64, last+1)
		blocks = &larger
		c.blocks.Store(blocks)
	}
	(*blocks)[word].Or(bit)
}
