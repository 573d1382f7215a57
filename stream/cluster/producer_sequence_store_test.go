package cluster

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Stored sequences keep their format, and whatever parses survives another round trip.
func FuzzParseSequence(f *testing.F) {
	key, value := encodeSequence("a/b", partition("t", 12), storedSequence{[16]byte([]byte("0123456789abcdef")), 258})
	kit.Eq(f, "format", string(key)+" "+string(value), "t/12/a/b 0123456789abcdef\x00\x00\x00\x00\x00\x00\x01\x02")
	f.Add(key, value)
	f.Add(key, value[:20])
	f.Fuzz(func(t *testing.T, key, value []byte) {
		if name, tp, s, ok := parseSequence(key, value); ok {
			name2, tp2, s2, ok2 := parseSequence(encodeSequence(name, tp, s))
			kit.Eq(t, "again", []any{name2, tp2, s2, ok2}, []any{name, tp, s, ok})
		}
	})
}
