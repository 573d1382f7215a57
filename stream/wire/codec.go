package wire

import (
	"encoding/binary"
	"fmt"
	"reflect"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// maxDecoded limits the requests that kmsg decodes: all but Produce. kmsg checks each count against the bytes that
	// are left, but an entry of two bytes still becomes a struct, and a tagged field a map.
	maxDecoded = 2 << 20
	// decodedFactor is how many bytes of memory are reserved for each byte of such a request.
	decodedFactor = 128
	// maxEntries limits the topics, partitions and other list entries of one request. Each may need an answer.
	maxEntries = 100_000
)

var errTooManyEntries = fmt.Errorf("the request has more than %d entries", maxEntries)

// header is the start of a request.
type header struct {
	key, version int16
	id           int32 // correlation id
}

// decodeRequest decodes req from body, which is the part of the request after the client id. The byte slices of req alias body.
func decodeRequest(req kmsg.Request, version int16, body []byte) error {
	req.SetVersion(version)
	d := decoder{kbin.Reader{Src: body}, req.IsFlexible()}
	d.skipTags()
	if !d.Ok() {
		return kbin.ErrNotEnoughData
	}
	if err := req.ReadFrom(d.Src); err != nil {
		return err
	}
	if len(body) > maxEntries && countEntries(reflect.ValueOf(req).Elem()) > maxEntries {
		return errTooManyEntries
	}
	return nil
}

func countEntries(v reflect.Value) (n int) {
	switch {
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() { // v.Fields, which go fix suggests, allocates for each field
			n += countEntries(v.Field(i))
		}
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() != reflect.Uint8:
		for i := range v.Len() {
			n += 1 + countEntries(v.Index(i))
		}
	}
	return n
}

// decoder reads the fields whose encoding differs in flexible versions. It allocates nothing.
type decoder struct {
	kbin.Reader
	flexible bool
}

// length reads the length of an array or of bytes, which is at most the number of bytes left. Null counts as empty.
func (d *decoder) length() int {
	if d.flexible {
		return int(max(d.CompactArrayLen(), 0))
	}
	return int(max(d.ArrayLen(), 0))
}

// text reads a string. It returns last if the two are equal, which saves an allocation. Null counts as empty.
func (d *decoder) text(last string) string {
	var p []byte
	if d.flexible {
		p = d.Span(d.length())
	} else {
		p = d.Span(int(max(d.Int16(), 0)))
	}
	if string(p) == last {
		return last
	}
	return string(p)
}

func (d *decoder) skipTags() { d.findTag(0) }

// findTag skips the tagged fields, and returns the value of the one that has the tag. The value aliases the request.
func (d *decoder) findTag(tag uint32) (value []byte, found bool) {
	if !d.flexible {
		return nil, false
	}
	for n := d.Uvarint(); n > 0 && d.Ok(); n-- {
		isWanted := d.Uvarint() == tag
		field := d.Span(int(d.Uvarint()))
		if isWanted {
			value, found = field, true
		}
	}
	return value, found
}

// encoder appends responses to a buffer.
type encoder struct {
	buf      []byte
	start    int // of the current response
	flexible bool
}

// maxKeptBuffer is the largest buffer that a connection keeps between responses.
const maxKeptBuffer = 128 << 10

func (e *encoder) reset() {
	if e.buf = e.buf[:0]; cap(e.buf) > maxKeptBuffer {
		e.buf = nil
	}
}

func (e *encoder) begin(h header, flexible bool) {
	e.start, e.flexible = len(e.buf), flexible
	e.int32(0)
	e.int32(h.id)
	if h.key != keyAPIVersions { // a client reads that response before it knows the versions
		e.noTags()
	}
}

// end writes the size of the current response. outside is the number of its bytes that are not in the buffer.
func (e *encoder) end(outside int) {
	binary.BigEndian.PutUint32(e.buf[e.start:], uint32(len(e.buf)-e.start-4+outside))
}

func (e *encoder) response(h header, resp kmsg.Response) {
	e.begin(h, resp.IsFlexible())
	e.buf = resp.AppendTo(e.buf)
	e.end(0)
}

func (e *encoder) int16(v int16) { e.buf = kbin.AppendInt16(e.buf, v) }
func (e *encoder) int32(v int32) { e.buf = kbin.AppendInt32(e.buf, v) }
func (e *encoder) int64(v int64) { e.buf = kbin.AppendInt64(e.buf, v) }

// length appends the length of an array or of bytes; -1 is null.
func (e *encoder) length(n int) {
	if e.flexible {
		e.buf = kbin.AppendUvarint(e.buf, uint32(n+1))
	} else {
		e.int32(int32(n))
	}
}

func (e *encoder) topic(t *topicRef) {
	switch {
	case t.byID:
		e.buf = append(e.buf, t.id[:]...)
	case e.flexible:
		e.buf = kbin.AppendCompactString(e.buf, t.name)
	default:
		e.buf = kbin.AppendString(e.buf, t.name)
	}
}

func (e *encoder) oneTag(tag uint32, value []byte) {
	if e.flexible {
		e.buf = kbin.AppendUvarint(append(e.buf, 1), tag)
		e.buf = append(kbin.AppendUvarint(e.buf, uint32(len(value))), value...)
	}
}

func (e *encoder) noTags() {
	if e.flexible {
		e.buf = append(e.buf, 0)
	}
}
