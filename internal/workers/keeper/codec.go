package keeper

import (
	"encoding/binary"
	"errors"
	"math"
	"time"
)

// codec writes or reads the fields that are passed to it, so one function describes both directions of a message. Numbers are
// signed varints. Texts, bytes and lists are prefixed with their lengths. After a failure it reads only zeros.
type codec struct {
	isReading bool
	buf       []byte // what has been written, or is left to read
	failed    bool
	elements  int // of all lists so far
}

// maxElements limits the records, headers and leases of a message, each of which takes far more memory than bytes.
const maxElements = 1 << 20

var errMalformed = errors.New("a call of a queue or its reply is malformed")

// finish returns an error unless all has been read.
func (c *codec) finish() error {
	if c.failed || len(c.buf) > 0 {
		return errMalformed
	}
	return nil
}

func (c *codec) require(ok bool) {
	if c.isReading && !ok {
		c.failed = true
		c.buf = nil
	}
}

func number[T ~int | ~int8 | ~int32 | ~int64](c *codec, v *T) {
	if !c.isReading {
		c.buf = binary.AppendVarint(c.buf, int64(*v))
		return
	}
	n, size := binary.Varint(c.buf)
	c.require(size > 0 && int64(T(n)) == n)
	*v = 0
	if !c.failed {
		*v = T(n)
		c.buf = c.buf[size:]
	}
}

func (c *codec) flag(v *bool) {
	var n int8
	if *v {
		n = 1
	}
	number(c, &n)
	if c.isReading {
		*v = n != 0
	}
}

func (c *codec) float(v *float64) {
	bits := int64(math.Float64bits(*v))
	number(c, &bits)
	if c.isReading {
		*v = math.Float64frombits(uint64(bits))
	}
}

// bytes reads or writes a byte slice, and distinguishes nil from empty. A slice that it reads shares the message's memory.
func (c *codec) bytes(v *[]byte) {
	n := len(*v)
	if *v == nil {
		n = -1
	}
	number(c, &n)
	if !c.isReading {
		c.buf = append(c.buf, *v...)
		return
	}
	c.require(-1 <= n && n <= len(c.buf))
	*v = nil
	if n >= 0 && !c.failed {
		*v = c.buf[:n:n]
		c.buf = c.buf[n:]
	}
}

func (c *codec) text(v *string) {
	if !c.isReading {
		c.buf = append(binary.AppendVarint(c.buf, int64(len(*v))), *v...)
		return
	}
	var b []byte
	c.bytes(&b)
	*v = string(b)
}

func (c *codec) time(v *time.Time) {
	isSet := !v.IsZero()
	seconds, nanos := v.Unix(), int32(v.Nanosecond())
	c.flag(&isSet)
	if isSet {
		number(c, &seconds)
		number(c, &nanos)
	}
	switch {
	case c.isReading && isSet:
		*v = time.Unix(seconds, int64(nanos))
	case c.isReading:
		*v = time.Time{}
	}
}

// list reads or writes a slice. It allocates only for the elements that the message really contains, whatever length is stated.
func list[T any](c *codec, v *[]T, element func(*codec, *T)) {
	n := len(*v)
	number(c, &n)
	c.elements += n
	if c.isReading {
		c.require(0 <= n && n <= len(c.buf) && c.elements <= maxElements)
		*v = nil
	}
	for i := 0; i < n && !c.failed; i++ {
		if c.isReading {
			var zero T
			*v = append(*v, zero)
		}
		element(c, &(*v)[i])
	}
}

func optional[T any](c *codec, v **T, value func(*codec, *T)) {
	isSet := *v != nil
	c.flag(&isSet)
	switch {
	case c.isReading && isSet:
		*v = new(T)
	case c.isReading:
		*v = nil
	}
	if isSet {
		value(c, *v)
	}
}
