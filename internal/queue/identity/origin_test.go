package identity

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestOriginCountsOnlyInItsOwnRecord(t *testing.T) {
	own := kafka.Header{Key: "trace", Value: []byte("t")}
	headers := []kafka.Header{own, Origin(70, 3)}
	first, original := CutOrigin(headers, 3)
	kit.Eq(t, "first offset", first, 70)
	kit.Eq(t, "headers", original, []kafka.Header{own})

	first, original = CutOrigin(headers, 4)
	kit.Eq(t, "first offset of a record that got the header passed on", first, 4)
	kit.Eq(t, "its headers", original, headers)
}

func FuzzCutOrigin(f *testing.F) {
	f.Add([]byte("70 3"), int64(3))
	f.Add([]byte("-1 3"), int64(3))
	f.Fuzz(func(t *testing.T, value []byte, offset int64) {
		first, original := CutOrigin([]kafka.Header{{Key: HeaderOrigin, Value: value}}, offset)
		if len(original) == 1 {
			kit.Eq(t, "first offset without a valid header", first, offset)
			return
		}
		again, _ := CutOrigin([]kafka.Header{Origin(first, offset)}, offset)
		if again != first || first < 0 {
			t.Fatalf("%q gives %d, and written again %d", value, first, again)
		}
	})
}
