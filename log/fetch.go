package log

import (
	"errors"
	"math"
	"slices"
	"sync/atomic"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// FetchRequest asks for batches as they are stored, on behalf of a Kafka client.
type FetchRequest struct {
	From, Limit int64 // offsets; Limit is exclusive
	MaxBytes    int
	AtLeastOne  bool // return the first batch even if it exceeds MaxBytes
	Committed   bool // list the aborted transactions; Limit must not exceed the last stable offset
	Borrow      bool // a large result may alias the file
	// Buffer returns n bytes for the result, and may reuse those of its last call. If it returns nil, nothing is read.
	Buffer func(n int) []byte
}

// Fetched holds batches of one segment. Their checksums have just been verified.
type Fetched struct {
	Bytes   []byte
	Aborted []index.AbortedTxn
	s       *segment // set if Bytes alias its file
	next    int64    // offset after the batches that were read, 0 without any
}

// Borrowed reports whether Bytes alias the file. If so, accessing them can fault, so they may only be passed to system calls.
func (f *Fetched) Borrowed() bool { return f.s != nil }

// Close ends the use of Bytes.
func (f *Fetched) Close() {
	if f.s != nil {
		f.s.unref()
	}
	*f = Fetched{}
}

// minBorrow is the size below which a copy is cheaper than keeping a file open.
const minBorrow = 16 << 10

// fetchHints remembers where recent fetches of a segment have ended, since that is where the next ones begin. A slot
// holds the relative base offset of a batch and its position, 32 bits each. So an empty slot describes the first batch.
type fetchHints [8]atomic.Uint64

func (h *fetchHints) slot(offset int64) *atomic.Uint64 {
	return &h[uint64(offset)*0x9e3779b97f4a7c15>>61]
}

func (h *fetchHints) set(offset, pos int64) { h.slot(offset).Store(uint64(offset)<<32 | uint64(pos)) }

func (h *fetchHints) get(offset int64) (pos int64, ok bool) {
	v := h.slot(offset).Load()
	return int64(uint32(v)), int64(v>>32) == offset
}

// Fetch reads from the batch that holds r.From on. It stops before damage, which the next Fetch reports. The caller
// closes the result. The errors are those of Cursor.Next.
//
// Empty batches are left out: Kafka's logs have gaps in their place, and some clients fail on them. The exception is an empty batch
// that ends at r.Limit, which is returned so that the reader reaches that offset.
func (l *Log) Fetch(r FetchRequest) (Fetched, error) {
	for {
		f, err := l.fetch(&r)
		if len(f.Bytes) == 0 && f.next > r.From {
			r.From = f.next
		} else if !errors.Is(err, errMoved) {
			return f, err
		}
		if l.closing.Load() {
			return Fetched{}, l.closedErr()
		}
	}
}

func (l *Log) fetch(r *FetchRequest) (f Fetched, err error) {
	r.Limit = min(r.Limit, l.end.Load())
	if l.Err() != nil {
		r.Limit = min(r.Limit, l.durable.Load())
	}
	c := Cursor{l: l, next: r.From, Check: CheckAlways}
	defer c.Close()
	if r.From < r.Limit && c.resume() {
		if f, err = c.fetch(r); err == nil {
			return f, nil
		}
		c.unrefSegment()
	}
	b, err := c.Next(r.Limit)
	if b == nil || err != nil {
		if err == nil && c.next > r.From { // skipped damage at the end: move the reader past it
			f.Bytes = batch.Filler(nil, r.From, min(c.next, r.From+math.MaxInt32), l.o.Epoch)
		}
		return f, err
	}
	defer vfs.Catch(vfs.Arm(), c.w.f, &err)
	c.pos, c.due = c.pos-int64(len(b)), c.next-1-int64(b.LastOffsetDelta())
	return c.fetch(r)
}

// resume moves the cursor to the wanted offset if a hint says where its batch begins.
func (c *Cursor) resume() bool {
	s := c.l.segments.Load().find(c.next)
	if s == nil || c.next < c.l.start.Load() {
		return false
	}
	pos, ok := s.fetchHints.get(c.next - s.base)
	if !ok {
		return false
	}
	if c.openSegment(s) != nil {
		c.unrefSegment() // Next tries again, and has the error
		return false
	}
	c.pos, c.due = pos, c.next
	return true
}

// fetch reads at the cursor's position, and does not move it.
func (c *Cursor) fetch(r *FetchRequest) (Fetched, error) {
	f, err := c.fetchWindow(r)
	if err != nil { // the bytes that cannot be read may lie after the first batch
		one := *r
		one.MaxBytes, one.AtLeastOne = 0, true
		return c.fetchWindow(&one)
	}
	return f, nil
}

func (c *Cursor) fetchWindow(r *FetchRequest) (_ Fetched, err error) {
	defer vfs.Catch(vfs.Arm(), c.w.f, &err)
	_, first, err := c.w.header(c.pos)
	if err != nil || (first > int64(r.MaxBytes) && !r.AtLeastOne) {
		return Fetched{}, err
	}
	buf := r.Buffer(int(max(first, min(int64(r.MaxBytes), c.w.limit-c.pos))))
	if buf == nil {
		return Fetched{}, nil
	}
	window := buf
	p, err := c.w.f.Window(c.pos, len(buf), &window)
	if err != nil {
		return Fetched{}, err
	}
	borrowed := &p[0] != &buf[0]
	if borrowed && (!r.Borrow || len(p) < minBorrow) {
		p, borrowed = buf[:copy(buf, p)], false
	}
	size, next, hasEmpty, err := validPrefix(p, c.due, r.Limit, c.l.o.Epoch)
	if size == 0 {
		return Fetched{}, err
	}
	f := Fetched{Bytes: p[:size], next: next}
	if hasEmpty {
		if borrowed {
			r.Borrow = false
			return c.fetchWindow(r)
		}
		f.Bytes = dropEmpty(f.Bytes, r.Limit)
	}
	if r.Committed {
		if f.Aborted, err = c.l.Aborted(nil, c.due, next); err != nil {
			return Fetched{}, err
		}
		if !c.l.segments.Load().has(c.s) { // the log may have forgotten transactions that this file still holds
			return Fetched{}, errMoved
		}
		// A transaction whose marker is lost ends at the next batch. A reader would wait for that marker.
		f.Aborted = slices.DeleteFunc(f.Aborted, func(t index.AbortedTxn) bool { return t.LastOffset <= c.due })
	}
	c.s.fetchHints.set(next-c.s.base, c.pos+int64(size))
	// Each fetch has its own cursor, so this fetch also releases the pages that the previous fetch may have read. Borrowed bytes have
	// yet to be sent.
	passed := c.pos
	if !borrowed || c.pos+int64(size) == c.s.sealedSize.Load() {
		passed += int64(size)
	}
	c.w.f.Release(max(c.pos-int64(max(r.MaxBytes, size)), 0), passed)
	if borrowed {
		f.s, c.s = c.s, nil
	}
	return f, nil
}

// validPrefix returns the size of the valid batches at the start of p that lie below limit, and the offset after them.
// err says what is wrong with the next batch.
func validPrefix(p []byte, due, limit int64, maxEpoch int32) (size int, next int64, hasEmpty bool, err error) {
	for due < limit && len(p)-size >= batch.HeaderSize {
		n, err := batch.Peek(p[size:])
		if err != nil || n > len(p)-size {
			return size, due, hasEmpty, err
		}
		b := batch.Batch(p[size : size+n])
		if err := errors.Join(batch.Check(b), checkOffsetAndEpoch(b, due, maxEpoch)); err != nil {
			return size, due, hasEmpty, err
		}
		size = size + n
		due = b.LastOffset() + 1
		hasEmpty = hasEmpty || b.Empty()
	}
	return size, due, hasEmpty, nil
}

// dropEmpty removes the empty batches that end before limit from the valid batches in p, in place.
func dropEmpty(p []byte, limit int64) []byte {
	kept := p[:0]
	for len(p) > 0 {
		b := batch.Batch(p[:batch.Batch(p).Size()])
		p = p[len(b):]
		if !b.Empty() || b.LastOffset()+1 >= limit {
			kept = append(kept, b...)
		}
	}
	return kept
}
