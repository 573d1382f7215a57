package ops

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A record is found by a key that its handler may have taken from any field, and not by a part of a word.
func TestKeyMatcher(t *testing.T) {
	for _, c := range []struct {
		sought, key, value, header string
		want                       bool
	}{
		{"", "", "anything", "", true},
		{"", "ann", "", "", false},
		{"ann", "ann", "", "", true},
		{"ann", "anna", "", "", false},
		{"ann", "ann\x00tea", "", "", true},
		{"ann", "anna\x00tea", "", "", false},
		{"ann", "", "", "ann", true},
		{"ann", "", `{"Customer":"ann"}`, "", true},
		{"ann", "", `{"Customer":"ann-marie","channel":1}`, "", false},
		{"é<", "", `["\u00e9\u003c"]`, "", true},
		{"17", "", `{"id":17}`, "", true},
		{"17", "", `{"id":170}`, "", false},
		{"0000000000000000017", "", `{"id":17}`, "", true},
		{"ann", "", `{"channel":"ann",`, "", true},
		{"ann", "", "hanna, joann", "", false},
		{"ann", "", "\x0a\x03annB\x01", "", true},
		{"ann\x00tea", "ann", `"tea"`, "", true},
		{"ann\x00tea", "ann", `"milk"`, "", false},
		{"\x00\x00\x01\x02", "\x00\x00\x01\x02", "", "", true},
		{"events", "", "", "", false},
	} {
		r := stream.Record{Key: []byte(c.key), Value: []byte(c.value), Headers: []stream.Header{
			{Key: "own", Value: []byte(c.header)}, {Key: kafka.ErrorHeaders + "topic", Value: []byte("events")},
		}}
		if newKeyMatcher(new(Text(c.sought))).matches(&r) != c.want {
			t.Errorf("%#v", c)
		}
	}
}
