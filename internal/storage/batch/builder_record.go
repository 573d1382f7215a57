package batch

import "slices"

// AppendRecord adds a record of another batch, at the next offset. It reports false, and adds nothing, if the builder
// has records and Len would exceed limit.
func (b *Builder) AppendRecord(r *Record, limit int) bool {
	if b.count == 0 {
		b.baseTimestamp, b.maxTimestamp = r.Timestamp, r.Timestamp
	}
	delta, offset := zigzag(r.Timestamp-b.baseTimestamp), uint64(b.count)<<1
	body := 1 + uvarintSize(delta) + uvarintSize(offset) + fieldSize(r.Key) + fieldSize(r.Value) +
		lengthSize(r.headerCount) + len(r.headers)
	i, size := len(b.buf), lengthSize(body)+body
	if b.count > 0 && i+size > limit {
		return false
	}
	p := slices.Grow(b.buf, size)[:i+size]
	i = putUvarint(p, i, uint64(body)<<1)
	p[i] = 0 // attributes
	i = putUvarint(p, putUvarint(p, i+1, delta), offset)
	i = putField(p, putField(p, i, r.Key), r.Value)
	copy(p[putUvarint(p, i, uint64(r.headerCount)<<1):], r.headers)
	b.buf, b.maxTimestamp = p, max(b.maxTimestamp, r.Timestamp)
	b.count++
	return true
}
