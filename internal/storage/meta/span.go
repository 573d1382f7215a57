package meta

import (
	"bytes"
	"slices"
)

// span is the keys in [From, To).
type span struct {
	From []byte `json:"from"`
	To   []byte `json:"to"`
}

// allKeys covers every key space.
var allKeys = span{[]byte{0x00}, []byte{0xff}}

func prefixSpan(prefix ...byte) span {
	if len(prefix) == 0 {
		return allKeys
	}
	return span{prefix, prefixEnd(prefix)}
}

func keySpan(k []byte) span { return span{k, keyAfter(k)} }

// keyAfter returns the smallest key above k.
func keyAfter(k []byte) []byte { return slices.Concat(k, []byte{0}) }

func (s span) empty() bool { return bytes.Compare(s.From, s.To) >= 0 }

func (s span) contains(k []byte) bool {
	return bytes.Compare(s.From, k) <= 0 && bytes.Compare(k, s.To) < 0
}

func (s span) overlaps(o span) bool { return !s.intersect(o).empty() }

func (s span) intersect(o span) span {
	if bytes.Compare(o.From, s.From) > 0 {
		s.From = o.From
	}
	if bytes.Compare(o.To, s.To) < 0 {
		s.To = o.To
	}
	return s
}

// subtract returns the parts of spans outside o.
func subtract(spans []span, o span) (rest []span) {
	for _, s := range spans {
		rest = append(rest, s.intersect(span{s.From, o.From}), s.intersect(span{o.To, s.To}))
	}
	return slices.DeleteFunc(rest, span.empty)
}
