package ops

import (
	"bytes"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// Record is a record as it crosses the socket. Nil and empty bytes stay different.
type Record struct {
	Partition int32    `json:"p"` // producing: -1 lets the key decide
	Offset    int64    `json:"o,omitzero"`
	Timestamp int64    `json:"t"` // ms since 1970; -1: none, or now when producing
	Key       []byte   `json:"k,omitzero"`
	Value     []byte   `json:"v,omitzero"`
	Headers   []Header `json:"h,omitzero"`
}

// Header is a record header.
type Header struct {
	Key   []byte `json:"k"`
	Value []byte `json:"v,omitzero"`
}

// Header returns the value of the last header with this name, or nil if there is none. A queue also uses the last header.
func (r *Record) Header(name string) []byte {
	for _, h := range slices.Backward(r.Headers) {
		if string(h.Key) == name {
			return h.Value
		}
	}
	return nil
}

// SetHeader replaces the headers of h's name with h.
func (r *Record) SetHeader(h stream.Header) {
	r.Headers = slices.DeleteFunc(r.Headers, func(old Header) bool { return string(old.Key) == h.Key })
	r.Headers = append(r.Headers, Header{[]byte(h.Key), h.Value})
}

// Hidden returns a copy of the record that hide has changed. r stays as it is.
func (r *Record) Hidden(topic string, hide func(*stream.Record)) Record {
	c := stream.Record{
		Topic: topic, Partition: r.Partition, Offset: r.Offset, Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value),
	}
	if r.Timestamp != -1 {
		c.Timestamp = time.UnixMilli(r.Timestamp)
	}
	for _, h := range r.Headers {
		c.Headers = append(c.Headers, stream.Header{Key: string(h.Key), Value: bytes.Clone(h.Value)})
	}
	hide(&c)
	hidden := RecordOf(&c)
	hidden.Partition, hidden.Offset = r.Partition, r.Offset
	return hidden
}

// RecordOf returns a record that a consumer has delivered. It aliases r.
func RecordOf(r *stream.Record) Record {
	out := Record{r.Partition, r.Offset, r.Timestamp.UnixMilli(), r.Key, r.Value, nil}
	if r.Timestamp.IsZero() {
		out.Timestamp = -1
	}
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, Header{[]byte(h.Key), h.Value})
	}
	return out
}
