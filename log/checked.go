package log

import "sync/atomic"

// checkedRange is the byte range of a segment whose checksums have been verified since Open. Once is enough, and a scan
// without checksums is twice as fast. The positions, below 2 GiB, are packed as from<<32 | to. Batches that this
// process appended are also verified on their first read.
type checkedRange struct{ packed atomic.Uint64 }

// has reports whether the batch at pos has been checked.
func (c *checkedRange) has(pos int64) bool {
	v := c.packed.Load()
	return uint64(pos) >= v>>32 && uint64(pos) < v&(1<<32-1)
}

// add marks n bytes at pos as verified, if they start or adjoin the range. If two readers race, one update may be lost,
// and that batch is verified again.
func (c *checkedRange) add(pos, n int64) {
	v := c.packed.Load()
	from, to := v>>32, v&(1<<32-1)
	begin, end := uint64(pos), uint64(pos+n)
	switch {
	case from == to:
		from, to = begin, end
	case begin == to:
		to = end
	case end == from:
		from = begin
	default:
		return
	}
	c.packed.CompareAndSwap(v, from<<32|to)
}
