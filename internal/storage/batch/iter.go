package batch

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Record is one record of a batch. Key, Value and header values alias the batch's bytes: they are valid as long as
// those are and must not be written to. A nil Key or Value is null, an empty one that is not nil is empty.
type Record struct {
	Offset    int64
	Timestamp int64 // ms since 1970
	Key       []byte
	Value     []byte

	headers     []byte // the headers as they are stored; Next has checked that they parse
	headerCount int
}

// Size returns the bytes of the key, the value and the headers.
func (r *Record) Size() int { return len(r.Key) + len(r.Value) + len(r.headers) }

// HeaderCount returns the number of headers.
func (r *Record) HeaderCount() int { return r.headerCount }

// AppendHeaders appends the headers to dst in their order and returns it. Values alias the batch, and keys do not.
func (r *Record) AppendHeaders(dst []kafka.Header) []kafka.Header {
	dst = slices.Grow(dst, r.headerCount)
	for i, n := 0, r.headerCount; n > 0; n-- {
		var key, value []byte
		key, value, i = header(r.headers, i)
		dst = append(dst, kafka.Header{Key: headerKey(key), Value: value})
	}
	return dst
}

// headerKey returns a key as a string. The keys that most jobs have cost no allocation.
func headerKey(key []byte) string {
	switch string(key) {
	case kafka.HeaderKind:
		return kafka.HeaderKind
	case kafka.HeaderJobID:
		return kafka.HeaderJobID
	case kafka.HeaderDue:
		return kafka.HeaderDue
	}
	return string(key)
}

// Header returns the value of the last header of that key, and whether there is one. It does not allocate.
func (r *Record) Header(key string) (value []byte, ok bool) {
	for i, n := 0, r.headerCount; n > 0; n-- {
		var k, v []byte
		k, v, i = header(r.headers, i)
		if string(k) == key {
			value, ok = v, true
		}
	}
	return value, ok
}

// header reads the header at i in p, which skipHeaders has found to be good, and returns the position after it.
func header(p []byte, i int) (key, value []byte, next int) {
	key, i = field(p, i)
	value, i = field(p, i)
	return key, value, i
}

// skipHeaders returns the position after the n headers at i in p, or -1 if they do not parse. A key cannot be null.
func skipHeaders(p []byte, i, n int) int {
	if n > (len(p)-i)/2 { // each takes two bytes at least; and the doubled count must not overflow
		return -1
	}
	for fields := 2 * n; fields > 0; fields-- {
		size, next := varint(p, i)
		if next < 0 {
			return -1
		}
		if size == -1 && fields%2 == 1 { // a value
			size = 0
		}
		if uint(size) > uint(len(p)-next) {
			return -1
		}
		i = next + size
	}
	return i
}

// field reads a length and that many bytes. It returns nil for the length -1. The result has no spare capacity, so that an append
// to it cannot write into the batch.
func field(p []byte, i int) (f []byte, next int) {
	n, i := varint(p, i)
	if i < 0 {
		return nil, -1
	}
	if uint(n) <= uint(len(p)-i) {
		return p[i : i+n : i+n], i + n
	}
	if n == -1 {
		return nil, i
	}
	return nil, -1
}

// Iter walks over the records of a batch. It is a plain value that allocates nothing; it is not safe for concurrent
// use, but each copy has its own position.
type Iter struct {
	b         []byte
	pos       int   // where the next record starts
	left      int   // records not yet passed
	lastDelta int   // offset delta of the record before, -1 at first
	maxDelta  int   // the greatest offset delta that is allowed
	base      int64 // offset
	timestamp int64 // base timestamp, or the append time
	mask      int64 // ANDed with each timestamp delta: all ones, or 0 with log append time
	err       error
	touched   byte // keeps the compiler from dropping the loads of SkipCold
}

// Iter returns an iterator positioned before the first record. b should be one batch that has passed Check. Other bytes lead to
// an error sooner or later, but do no harm. Compressed records are an error: call Decompress first.
func (b Batch) Iter() Iter {
	if len(b) < HeaderSize {
		return Iter{err: fmt.Errorf("%w: %d bytes of %d", ErrShort, len(b), HeaderSize)}
	}
	if c := b.Codec(); c != None {
		return Iter{err: fmt.Errorf("%w: the records are compressed with %s", ErrCodec, c)}
	}
	if b.Count() < 0 {
		return Iter{err: fmt.Errorf("%w: %d records", ErrHeader, b.Count())}
	}
	var it Iter
	it.reset(b, 0)
	return it
}

// reset puts the iterator before the first record of the batch p[at:].
func (it *Iter) reset(p []byte, at int) {
	b := Batch(p[at:])
	it.b = p
	it.pos = at + HeaderSize
	it.left = int(b.Count())
	it.base = b.BaseOffset()
	it.lastDelta = -1
	it.maxDelta = int(b.LastOffsetDelta())
	it.timestamp, it.mask = b.BaseTimestamp(), -1
	if b.LogAppendTime() {
		it.timestamp, it.mask = b.MaxTimestamp(), 0
	}
}

// Next reads the next record into r and reports whether there was one. After false, Err tells the end of the batch
// from malformed bytes, and r is as it was.
func (it *Iter) Next(r *Record) bool {
	var one [1]Span
	if it.Spans(one[:], 1) == 0 {
		return false
	}
	one[0].Decode(r, it.b, 0)
	return true
}

// nextSlow reads any record. It is the only path that reports what is wrong with one.
func (it *Iter) nextSlow(s *Span) bool {
	if it.left <= 0 {
		return it.checkEnd()
	}
	p, i := it.frame()
	if i < 0 {
		return it.fail("bad length")
	}
	i++ // the record's attributes, none of which has a meaning
	if i > len(p) {
		return it.fail("no attributes")
	}
	delta, i := uvarint(p, i, 64)
	if i < 0 {
		return it.fail("bad timestamp delta")
	}
	offset, i := varint(p, i)
	if i < 0 || offset <= it.lastDelta || offset > it.maxDelta {
		return it.fail("bad offset delta")
	}
	key, i := field(p, i)
	if i < 0 {
		return it.fail("bad key")
	}
	s.key = extentOf(key, i)
	value, i := field(p, i)
	if i < 0 {
		return it.fail("bad value")
	}
	s.value = extentOf(value, i)
	headerCount, i := varint(p, i)
	if i < 0 || headerCount < 0 {
		return it.fail("bad number of headers")
	}
	if i = skipHeaders(p, i, headerCount); i < 0 {
		return it.fail("bad header")
	}
	if i != len(p) {
		return it.fail("bytes after the last field")
	}

	it.pos = i
	it.left--
	it.lastDelta = offset
	s.Offset = it.base + int64(offset)
	s.Timestamp = it.timestamp + unzigzag(delta)&it.mask
	s.end = int32(i)
	return true
}

// Skip passes over the next record, of which it reads only the length, and reports whether there was one.
func (it *Iter) Skip() bool {
	if it.left <= 0 {
		return it.checkEnd()
	}
	if i := it.pos; i <= len(it.b)-2 {
		length, _, i := takeShort(uint64(binary.LittleEndian.Uint16(it.b[i:])), i)
		if end := i + int(length>>1); length&negativeOrWide == 0 && end <= len(it.b) {
			it.pos = end
			it.left--
			return true
		}
	}
	p, i := it.frame()
	if i < 0 {
		return it.fail("bad length")
	}
	it.pos = len(p)
	it.left--
	return true
}

// SkipCold skips n records of a batch that is not in the processor's cache. Each record's position depends on the previous
// length, so the cache misses would come one after the other. Touching the cache lines first makes the misses overlap.
func (it *Iter) SkipCold(n int) {
	const line, farApart = 64, 1 << 10
	if each := (len(it.b) - it.pos) / max(it.left, 1); each < farApart && n < it.left {
		var sum byte
		for p, i := it.b[it.pos:][:each*(n+1)], 0; i < len(p); i += line {
			sum += p[i]
		}
		it.touched = sum
	}
	for ; n > 0 && it.Skip(); n-- {
	}
}

// Pos returns the position in the batch of the next record.
func (it *Iter) Pos() int { return it.pos }

// Done reports whether no record is left. Err then tells the end of the batch from malformed bytes.
func (it *Iter) Done() bool { return it.left <= 0 && !it.checkEnd() }

// Err returns what stopped the iterator, nil at the end of the batch or before it.
func (it *Iter) Err() error { return it.err }

// frame returns the batch up to the end of the record at pos, and the position of the record's body. The position is -1 if the
// record's length is invalid.
func (it *Iter) frame() (p []byte, i int) {
	n, i := varint(it.b, it.pos)
	if i < 0 || uint(n) > uint(len(it.b)-i) {
		return nil, -1
	}
	return it.b[: i+n : i+n], i
}

// checkEnd sets the iterator's error if there are bytes after the last record. It always returns false.
func (it *Iter) checkEnd() bool {
	if it.err == nil && it.pos != len(it.b) {
		it.err = fmt.Errorf("%w: %d bytes after the last one", ErrRecord, len(it.b)-it.pos)
	}
	return false
}

func (it *Iter) fail(what string) bool {
	index := int(Batch(it.b).Count()) - it.left
	it.err = fmt.Errorf("%w: %s in place %d at byte %d", ErrRecord, what, index, it.pos)
	it.left = 0
	return false
}
