package cluster

import (
	"fmt"
	"math"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// FuzzForwardedText covers both the stored sources and the header.
func FuzzForwardedText(f *testing.F) {
	for _, text := range []string{"", "a:7", "a:-1", ":1", "3=ABCDEFGHIJKLMNOPQRST 9=TSRQPONMLKJIHGFEDCBA", "set by hand"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		stored := parseSources(text).with(math.MaxInt32)
		kit.Eq(t, "sources", parseSources(stored.String()), stored)
		kit.Eq(t, "they fit a commit", len(stored.String()) <= 4096, true)

		earlierHop := stream.Header{Key: HeaderForwarded, Value: []byte("earlier:1")}
		if name, offset, ok := ForwardedFrom([]stream.Header{earlierHop, {Key: HeaderForwarded, Value: []byte(text)}}); ok {
			kit.Eq(t, "the offset is valid", offset >= 0, true)
			kit.Contains(t, text, name+":", fmt.Sprint(offset))
		}
	})
}

// A repeat after an upgrade must have the name that it had before.
func TestStoredSourcesKeepTheirNames(t *testing.T) {
	stored := parseSources("3=ABCDEFGHIJKLMNOPQRST 9=TSRQPONMLKJIHGFEDCBA")
	kit.Eq(t, "name", stored.from(4)[0].nameIn(2, 12, 1), "DDrwbsNzTaZS0lQC")
}

func TestForwardSourcesFitACommit(t *testing.T) {
	var stored sources
	for epoch := range int32(1000) {
		stored = stored.with(1<<30 + epoch)
	}
	kit.Eq(t, "sources", len(parseSources(stored.String())), maxSources)
	kit.Eq(t, "they fit", len(stored.String()) <= 4096, true)
}
