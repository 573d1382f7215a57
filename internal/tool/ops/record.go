package ops

import "github.com/runnelmq/runnel/stream"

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

func recordOf(r *stream.Record) Record {
	out := Record{r.Partition, r.Offset, r.Timestamp.UnixMilli(), r.Key, r.Value, nil}
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, Header{[]byte(h.Key), h.Value})
	}
	return out
}
