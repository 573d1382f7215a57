package client

import (
	"math"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Users have stored these texts, so they never change.
func TestTextOfABookmark(t *testing.T) {
	log := NameLog([16]byte{1, 2, 3}, 4)
	for text, b := range map[string]Bookmark{
		"7":                          {Next: 7, IsBare: true},
		"7:2:1800000000000:f3edbf41": {Next: 7, Record: RecordStamp{2, 1_800_000_000_000}, Log: log},
		"1:-1:-1:0":                  {Next: 1, Record: RecordStamp{-1, -1}},
	} {
		kit.Eq(t, "text", b.String(), text)
		kit.Eq(t, text, kit.Must(ParseBookmark(text))(t), b)
	}
	longest := Bookmark{Next: math.MaxInt64, Record: RecordStamp{math.MinInt32, math.MinInt64}, Log: math.MaxUint32}
	kit.Eq(t, "it has at most 64 characters", len(longest.String()) <= 64, true)

	for _, text := range []string{"x", "-1", "+1", "07", " 7", "7 ", "7:", "7:2:3", "7:2:3:4:5", "0:2:3:4", "9223372036854775808"} {
		_, err := ParseBookmark(text)
		kit.Is(t, err, kafka.ErrInvalidConfig)
	}
}

func FuzzParseBookmark(f *testing.F) {
	f.Add("7")
	f.Add("7:2:1800000000000:1f")
	f.Fuzz(func(t *testing.T, text string) {
		if b, err := ParseBookmark(text); err == nil && text != "" && (b.String() != text || b.Next < 0) {
			t.Errorf("%q is read as %+v", text, b)
		}
	})
}
