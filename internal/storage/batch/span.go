package batch

import "encoding/binary"

// Span locates one record in its batch. It has no pointers, so that a tight loop can find many spans. It also works on a copy of
// the record's bytes: its methods take p, which holds the bytes of the batch from the position from on.
type Span struct {
	Offset     int64
	Timestamp  int64 // ms since 1970
	key, value extent
	end        int32 // of the record; the number of headers and the headers lie between the value and here
}

// extent is the position after a field, and the field's length: -1 for null.
type extent struct{ end, size int32 }

func extentOf(f []byte, end int) extent {
	if f == nil {
		return extent{int32(end), -1}
	}
	return extent{int32(end), int32(len(f))}
}

func (e extent) in(p []byte, from int) []byte {
	if e.size < 0 {
		return nil
	}
	end := int(e.end) - from
	return p[end-int(e.size) : end : end]
}

// Start returns the position of the first byte that the other methods need.
func (s *Span) Start() int { return int(s.key.end - max(s.key.size, 0)) }

// End returns the position after the record.
func (s *Span) End() int { return int(s.end) }

// Key returns the key, which aliases p. nil is null.
func (s *Span) Key(p []byte, from int) []byte { return s.key.in(p, from) }

// Value returns the value, which aliases p. nil is null.
func (s *Span) Value(p []byte, from int) []byte { return s.value.in(p, from) }

// MayHaveHeaders reports whether the record needs Decode for its headers.
func (s *Span) MayHaveHeaders() bool { return s.end-s.value.end > 1 }

// Decode sets r to the whole record, which aliases p.
func (s *Span) Decode(r *Record, p []byte, from int) {
	r.Offset = s.Offset
	r.Timestamp = s.Timestamp
	r.Key = s.Key(p, from)
	r.Value = s.Value(p, from)
	r.headers, r.headerCount = nil, 0
	if s.MayHaveHeaders() {
		p = p[:s.End()-from]
		if n, i := varint(p, int(s.value.end)-from); i >= 0 {
			r.headers, r.headerCount = p[i:], n
		}
	}
}

// Spans locates the next records, stores them in dst, and returns their number. It stops when dst is full, when the records take
// room bytes or more, or when the iterator is Done.
func (it *Iter) Spans(dst []Span, room int) (n int) {
	stop := it.pos + min(room, len(it.b)-it.pos+1)
	for {
		n += it.shortSpans(dst[n:n+min(len(dst)-n, it.left)], stop)
		if n == len(dst) || it.pos >= stop || !it.nextSlow(&dst[n]) {
			return n
		}
		n++
	}
}

// RunSpans checks the consecutive batches in p and locates all their records, by positions in p. It returns their
// number, or 0 if a batch is invalid or compressed, or if dst is too short.
func RunSpans(dst []Span, p []byte) (n int) {
	var it Iter
	for at := 0; at < len(p); at = it.pos {
		size, err := Peek(p[at:])
		if err != nil || size > len(p)-at || Check(p[at:at+size]) != nil || Batch(p[at:]).Codec() != None {
			return 0
		}
		it.reset(p[:at+size], at)
		if it.left > len(dst)-n {
			return 0
		}
		n += it.Spans(dst[n:n+it.left], size)
		if it.err != nil || it.pos != at+size {
			return 0
		}
	}
	return n
}

// shortSpans locates records that begin before stop, as long as each of their varints takes one or two bytes. That
// holds for most records below 8 KiB. Whatever is different in any way is left to nextSlow.
func (it *Iter) shortSpans(dst []Span, stop int) (n int) {
	b, next := it.b, it.pos
	stop = min(stop, len(b)-10) // room for a length and a word
	for ; n < len(dst) && next < stop; n++ {
		head := (*[10]byte)(b[next:])
		// w holds the bytes from the timestamp delta on: the attributes say nothing.
		length := uint64(head[0])
		w := binary.LittleEndian.Uint64(head[2:])
		pos := next + 1
		if length >= 0x80 {
			length = length&0x7f | uint64(head[1])<<7
			w = w >> 8
			pos = pos + 1
		}
		end := pos + int(length>>1)
		if length&negativeOrWide != 0 || end > len(b) {
			break
		}
		s := &dst[n]
		var u uint64
		if u, w, pos = takeShort(w, pos+1); u >= wide {
			break
		}
		s.Timestamp = it.timestamp + unzigzag(u)&it.mask
		u, w, pos = takeShort(w, pos)
		delta := int(u >> 1)
		if u&negativeOrWide != 0 || delta <= it.lastDelta || delta > it.maxDelta {
			break
		}
		s.Offset = it.base + int64(delta)
		u, _, pos = takeShort(w, pos)
		if pos += int(u >> 1); (u&negativeOrWide != 0 && u != null) || pos+2 > end {
			break
		}
		s.key = extent{int32(pos), int32(unzigzag(u))}
		u, _, pos = takeShort(uint64(b[pos])|uint64(b[pos+1])<<8, pos)
		if pos += int(u >> 1); (u&negativeOrWide != 0 && u != null) || pos >= end {
			break
		}
		s.value, s.end = extent{int32(pos), int32(unzigzag(u))}, int32(end)
		if headers := b[pos]; headers != 0 || pos+1 != end {
			if headers&0x81 != 0 || skipHeaders(b[:end], pos+1, int(headers>>1)) != end {
				break
			}
		}
		next, it.lastDelta = end, delta
	}
	it.pos = next
	it.left -= n
	return n
}
