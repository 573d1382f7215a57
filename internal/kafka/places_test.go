package kafka_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A set has the places that were added in any order, also after the way through its text.
func TestPlacesAsAModel(t *testing.T) {
	random := kit.Rand(t)
	partitions := []kafka.TopicPartition{{Topic: "a"}, {Topic: "a", Partition: 1}, {Topic: "7"}}
	type place struct {
		tp     kafka.TopicPartition
		offset int64
	}
	const offsets = 40
	for range 100 {
		added, model := kafka.Places{}, map[place]bool{}
		for range random.IntN(100) {
			at := place{partitions[random.IntN(len(partitions))], random.Int64N(offsets)}
			added.Add(at.tp, at.offset)
			model[at] = true
		}
		var read kafka.Places
		kit.Check(t, read.UnmarshalText([]byte(added.String())))
		kit.Eq(t, "after reading", read, added)
		for _, tp := range partitions {
			for offset := range int64(offsets) {
				kit.Eq(t, "has a place", len(read.Within(tp, offset, offset+1)) == 1, model[place{tp, offset}])
			}
		}
	}
}

// Any text is refused, or gives sorted ranges that survive another way through their text.
func FuzzPlaces(f *testing.F) {
	for _, text := range []string{
		"", "mail/0 5 3 2 1 mail/1 0 1", "1 1", "t/0", "t/0 1", "t/0 1 0", "t/-1 1 1", "/0 1 1", "t/0 5 1 t/0 1 1", "t/0 9223372036854775807 1",
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var places, again kafka.Places
		if places.UnmarshalText([]byte(text)) != nil {
			return
		}
		for _, ranges := range places {
			var end int64
			for _, r := range ranges {
				kit.Eq(t, "a range is in order", end <= r.From && r.From < r.To, true)
				end = r.To
			}
		}
		kit.Check(t, again.UnmarshalText([]byte(places.String())))
		kit.Eq(t, "after another way", again, places)
	})
}
