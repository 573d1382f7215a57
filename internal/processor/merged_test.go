package processor

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// sameForAll is a state that has one stored entry for every key, or none.
type sameForAll struct {
	cache.Snapshot
	stored []byte
}

func (s sameForAll) Get(string) ([]byte, error) { return s.stored, nil }

// A reader finds a key in whichever shard has it, and refuses to choose between different values.
func TestMergedGet(t *testing.T) {
	entry := func(value string, due int64) []byte {
		return form.Entry{Value: []byte(value), Due: due, Listed: due}.Encode()
	}
	one, two := entry("1", form.Never), entry("2", form.Never)
	table, position := form.KindTable.Prefix()+"t", form.PositionKey("in", 0)
	for _, c := range []struct {
		name      string
		key       string
		stored    [][]byte
		want      []byte
		isRefused bool
	}{
		{name: "in no shard", key: table, stored: [][]byte{nil, nil}},
		{name: "in the last shard", key: table, stored: [][]byte{nil, one}, want: one},
		{name: "in the first shard", key: table, stored: [][]byte{one, nil}, want: one},
		{name: "copies that expire at different times", key: table, stored: [][]byte{one, entry("1", 5)}, want: one},
		{name: "different values", key: table, stored: [][]byte{one, nil, two}, isRefused: true},
		{name: "a key that is no entry", key: position, stored: [][]byte{one, two}, want: one},
	} {
		var merged mergedState
		for _, stored := range c.stored {
			merged.shards = append(merged.shards, sameForAll{stored: stored})
		}
		got, err := merged.Get(c.key)
		kit.Eq(t, c.name, got, c.want)
		kit.Eq(t, c.name+": refused", errors.Is(err, stream.ErrInvalidConfig), c.isRefused)
	}
}
