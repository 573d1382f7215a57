package ops

import (
	"bytes"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// recordMatcher decides whether a search selects a record.
type recordMatcher struct {
	req     SearchRequest
	text    []byte // in lower case
	isASCII bool   // text has no letters beyond ASCII whose case would count
	lowered []byte // reused, since a search should not keep the program's collector busy
}

func newRecordMatcher(req SearchRequest) recordMatcher {
	m := recordMatcher{req: req}
	m.isASCII = !utf8.Valid(req.Text) || utf8.RuneCount(req.Text) == len(req.Text)
	m.text = bytes.Clone(m.lower(req.Text))
	return m
}

// lower returns b in lower case, valid until the next call.
func (m *recordMatcher) lower(b []byte) []byte {
	if !m.isASCII {
		return bytes.ToLower(b)
	}
	m.lowered = append(m.lowered[:0], b...)
	for i, c := range m.lowered {
		m.lowered[i] = lowerASCII[c]
	}
	return m.lowered
}

var lowerASCII = func() (table [256]byte) {
	for c := range table {
		table[c] = byte(c)
	}
	copy(table['A':], "abcdefghijklmnopqrstuvwxyz")
	return table
}()

// matches reports whether the search selects r. It first applies SearchRequest.Hide to r, unless the timestamp already rules r out.
func (m *recordMatcher) matches(r *stream.Record) bool {
	if m.req.Since != nil && r.Timestamp.UnixMilli() < *m.req.Since {
		return false
	}
	if m.req.Hide != nil {
		partition, offset := r.Partition, r.Offset
		m.req.Hide(r)
		r.Partition, r.Offset = partition, offset // the reader continues from these
	}
	if m.req.Key != nil && !m.hasKey(r.Key) {
		return false
	}
	inHeader := func(h stream.Header) bool { return m.hasText(h.Value) || m.hasText([]byte(h.Key)) }
	return len(m.text) == 0 || m.hasText(r.Value) || m.hasText(r.Key) || slices.ContainsFunc(r.Headers, inHeader)
}

// hasKey reports whether a record's key is the wanted one. In a state topic, the application's key of an entry counts too.
func (m *recordMatcher) hasKey(key []byte) bool {
	if strings.HasPrefix(m.req.Topic, kafka.StateTopicPrefix) {
		if own, isEntry := form.UserKey(string(key)); isEntry && own == string(m.req.Key) {
			return true
		}
	}
	return key != nil && bytes.Equal(key, m.req.Key)
}

func (m *recordMatcher) hasText(b []byte) bool { return bytes.Contains(m.lower(b), m.text) }

// recordOverhead is about what a record takes in a log beside its contents.
const recordOverhead = 8

func sizeOf(r *stream.Record) int64 {
	size := recordOverhead + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return int64(size)
}
