package batch

import "encoding/binary"

// Series locates consecutive records that differ only in key and value: they are short, and have the same timestamp, offsets
// without gaps, and no headers. Most records of a bulk producer are like that. Their bytes from the attributes to the offset
// delta are predictable, so one comparison replaces the parsing of those fields. Without Series, a consumer of borrowed records
// (the benchmark's row P8) loses more than a tenth of its speed.
type Series struct {
	Offset    int64 // of the first record
	Timestamp int64 // ms since 1970
	fields    [maxSeries]Fields
}

// maxSeries is how many records are located at a time. Readers prefetch between two calls, and the processor
// takes only so many of those requests at once.
const maxSeries = 16

// Fields locates the key and the value of one record. As with Span, its methods take p, which holds the bytes of the batch from
// the position from on.
type Fields struct {
	keyAt, keyEnd     int32 // keyEnd is 0 for null
	valueAt, valueEnd int32
}

// Start returns the position of the first byte that the other methods need.
func (f *Fields) Start() int { return int(f.keyAt) }

// End returns the position after the record.
func (f *Fields) End() int { return int(f.valueEnd) + 1 }

// Key returns the key, which aliases p. nil is null.
func (f *Fields) Key(p []byte, from int) []byte {
	if f.keyEnd == 0 {
		return nil
	}
	end := int(f.keyEnd) - from
	return p[int(f.keyAt)-from : end : end]
}

// Value returns the value, which aliases p and is never null.
func (f *Fields) Value(p []byte, from int) []byte {
	end := int(f.valueEnd) - from
	return p[int(f.valueAt)-from : end : end]
}

// seriesHead is the greatest number of bytes that is read before a record's key: a length and a word.
const seriesHead = 2 + 8

// Series reads the series that begins at the next record, and returns the fields of its records, which alias s. It stops after
// most records, or once the records take room bytes or more. It also stops at a record that differs in any way or is malformed,
// and leaves that record to Spans, so the series may be empty.
func (it *Iter) Series(s *Series, most, room int) []Fields {
	stop := it.pos + min(room, len(it.b)-seriesHead+1-it.pos)
	if it.left <= 0 || it.pos >= stop {
		return nil
	}
	_, _, body := takeShort(uint64(it.b[it.pos]), it.pos)
	w := binary.LittleEndian.Uint64(it.b[body:])
	timeDelta, rest, offsetAt := takeShort(w>>8, 1)
	offsetDelta, _, width := takeShort(rest, offsetAt)
	delta := int(offsetDelta >> 1)
	if timeDelta >= wide || offsetDelta&negativeOrWide != 0 || delta <= it.lastDelta || delta > it.maxDelta {
		return nil
	}
	const perByte = 64 // offset deltas until the first byte of their varint overflows
	most = min(most, maxSeries, it.left, it.maxDelta-delta+1, perByte-delta%perByte)
	mask := uint64(1)<<(8*width) - 1
	first := prefix{word: w & mask, mask: mask, step: 2 << (8 * offsetAt), width: width}
	fields := first.follow(s.fields[:most], it.b, it.pos, stop)
	if n := len(fields); n > 0 {
		s.Offset = it.base + int64(delta)
		s.Timestamp = it.timestamp + unzigzag(timeDelta)&it.mask
		it.pos = fields[n-1].End()
		it.left -= n
		it.lastDelta = delta + n - 1
	}
	return fields
}

// prefix is the bytes of a record from its attributes to its offset delta.
type prefix struct {
	word  uint64 // little-endian
	mask  uint64 // the bits that word takes
	step  uint64 // what the next offset adds to word
	width int    // in bytes
}

// follow locates the records of b that begin in [pos, stop), for as long as each has the predicted prefix.
func (x *prefix) follow(dst []Fields, b []byte, pos, stop int) []Fields {
	b = b[:len(b):len(b)] // frees a register
	foreseen := x.word
	for n := range dst {
		if pos >= stop {
			return dst[:n]
		}
		head := (*[seriesHead]byte)(b[pos : pos+seriesHead])
		length := uint64(head[0])
		w := binary.LittleEndian.Uint64(head[1:])
		pos++
		if length >= 0x80 {
			length = length&0x7f | uint64(head[1])<<7
			w = binary.LittleEndian.Uint64(head[2:])
			pos++
		}
		last := pos + int(length>>1) - 1 // holds the number of headers
		if length&negativeOrWide != 0 || w&x.mask != foreseen || uint(last) >= uint(len(b)) || b[last] != 0 {
			return dst[:n]
		}
		f := &dst[n]
		keyLength := w >> (8 * x.width & 63) & 0xff
		pos += x.width + 1
		f.keyAt = int32(pos)
		pos += int(keyLength >> 1)
		f.keyEnd = int32(pos)
		if keyLength&0x81 != 0 { // negative, or longer than a byte
			if keyLength != null {
				return dst[:n]
			}
			f.keyEnd = 0
		}
		if pos >= last {
			return dst[:n]
		}
		length, _, pos = takeShort(uint64(b[pos])|uint64(b[pos+1])<<8, pos)
		if length&negativeOrWide != 0 || pos+int(length>>1) != last {
			return dst[:n]
		}
		f.valueAt, f.valueEnd = int32(pos), int32(last)
		pos = last + 1
		foreseen += x.step
	}
	return dst
}
