package kafka

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

// OffsetRange is the offsets [From, To).
type OffsetRange struct{ From, To int64 }

// Places is a set of offsets, by partition. The ranges of each partition are sorted, and do not overlap.
type Places map[TopicPartition][]OffsetRange

// Within returns the ranges of a partition that have an offset in [from, to). The caller must not change them.
func (s Places) Within(tp TopicPartition, from, to int64) []OffsetRange {
	ranges := s[tp]
	ranges = ranges[endingBy(ranges, from):]
	n, _ := slices.BinarySearchFunc(ranges, to, func(r OffsetRange, to int64) int { return cmp.Compare(r.From, to) })
	return ranges[:n]
}

// endingBy returns how many of the ranges lie wholly below an offset.
func endingBy(ranges []OffsetRange, offset int64) int {
	n, _ := slices.BinarySearchFunc(ranges, offset, func(r OffsetRange, offset int64) int { return cmp.Compare(r.To-1, offset) })
	return n
}

// Add adds an offset. It is fastest for rising offsets.
func (s Places) Add(tp TopicPartition, offset int64) {
	ranges := s[tp]
	switch i := endingBy(ranges, offset); {
	case i < len(ranges) && ranges[i].From <= offset:
	case i > 0 && ranges[i-1].To == offset:
		ranges[i-1].To++
	default:
		s[tp] = slices.Insert(ranges, i, OffsetRange{From: offset, To: offset + 1})
	}
}

// String returns a short text for the set. Each partition is followed by two numbers for each of its ranges: the gap before the range,
// and its length. So "mail/0 5 3 2 1" stands for the offsets 5, 6, 7 and 10 of partition 0.
func (s Places) String() string {
	var text strings.Builder
	byName := func(a, b TopicPartition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	}
	for _, tp := range slices.SortedFunc(maps.Keys(s), byName) {
		fmt.Fprintf(&text, " %s/%d", tp.Topic, tp.Partition)
		var end int64
		for _, r := range s[tp] {
			fmt.Fprintf(&text, " %d %d", r.From-end, r.To-r.From)
			end = r.To
		}
	}
	return strings.TrimPrefix(text.String(), " ")
}

// MarshalText returns the text of String.
func (s Places) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

var errMalformedPlaces = fmt.Errorf("%w: the list of jobs is malformed", ErrInvalidConfig)

// UnmarshalText reads the text of String. The result is never nil. Errors: ErrInvalidConfig.
func (s *Places) UnmarshalText(text []byte) error {
	places := Places{}
	var tp TopicPartition
	var end int64
	for words := strings.Fields(string(text)); len(words) > 0; {
		if topic, number, isPartition := strings.Cut(words[0], "/"); isPartition {
			partition, err := strconv.ParseUint(number, 10, 31)
			tp = TopicPartition{Topic: topic, Partition: int32(partition)}
			if err != nil || places[tp] != nil {
				return errMalformedPlaces
			}
			end = 0
			words = words[1:]
		}
		if tp.Topic == "" || len(words) < 2 {
			return errMalformedPlaces
		}
		gap, gapErr := strconv.ParseUint(words[0], 10, 63)
		length, lengthErr := strconv.ParseUint(words[1], 10, 63)
		if gapErr != nil || lengthErr != nil || length == 0 || gap+length > uint64(math.MaxInt64-end) {
			return errMalformedPlaces
		}
		from := end + int64(gap)
		end = from + int64(length)
		places[tp] = append(places[tp], OffsetRange{From: from, To: end})
		words = words[2:]
	}
	*s = places
	return nil
}
