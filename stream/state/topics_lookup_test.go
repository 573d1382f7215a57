package state_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func (in *instance) prices() (all map[string]int64) {
	kit.Check(in.rig, in.CatchUp(in.rig.Context()))
	in.view(func(v *state.View) { all = maps.Collect(prices.Scan(v, state.Range{})) })
	return all
}

// After a lookup's topic has got another partition, a restart brings back neither old values nor deleted keys.
func TestLookupWithAnotherPartition(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure("prices", stream.TopicConfig{Cleanup: stream.CleanupCompact, Partitions: 2})
		var before, after []stream.Record
		want := map[string]int64{}
		for i := range 100 {
			kept, deleted := fmt.Sprint("kept", i), fmt.Sprint("deleted", i)
			before = append(before, price(kept, "1"), price(deleted, "1"))
			after = append(after, price(kept, "2"), price(deleted, ""))
			want[kept] = 2
		}
		streamtest.ProduceRecords(r, r.eng, "prices", before...)
		p := r.start(pricing)
		kit.Eq(r, "keys", len(p.prices()), 200)
		kit.Check(r, r.eng.Admin().AddPartitions(r.Context(), "prices", 3))
		kit.Advance(time.Minute)
		streamtest.ProduceRecords(r, r.eng, "prices", after...)
		kit.Eq(r, "prices", p.prices(), want)
		kit.Eq(r, "warnings", r.log.Count("in two partitions"), 1)
		p.stop()
		kit.Eq(r, "prices after a restart", r.start(pricing).prices(), want)
	})
}

// Within a partition the offset decides, and between partitions the Timestamp. A deletion counts for a day.
func TestLookupOrder(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.ensure("prices", stream.TopicConfig{Partitions: 2})
		p := r.start(pricing)
		set := func(partition int32, minute int, value, want string) {
			r.Helper()
			record := price("a", value)
			record.Timestamp = epoch.Add(time.Duration(minute-60) * time.Minute)
			r.sendTo(nil, partition, record)
			kit.Eq(r, "prices", fmt.Sprint(p.prices()), want)
		}
		set(1, 10, "1", "map[a:1]")
		set(1, 3, "2", "map[a:2]")
		set(0, 5, "3", "map[a:2]")
		set(0, 10, "4", "map[a:4]")
		set(1, 20, "", "map[]")
		kit.Advance(2 * time.Hour)
		set(0, 15, "5", "map[]")
		kit.Advance(day)
		set(0, 15, "6", "map[]") // only now is the deletion forgotten
		set(0, 15, "7", "map[a:7]")
	})
}

func TestLookupWithRetention(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure("prices", stream.TopicConfig{Retention: day})
		r.ensure("compacted", stream.TopicConfig{Cleanup: stream.CleanupCompact})
		r.ensure("kept", stream.TopicConfig{})
		r.start(func(p *state.Processor) {
			pricing(p)
			state.Lookup[int]{Topic: "compacted"}.Follow(p)
			state.Lookup[int]{Topic: "kept"}.Follow(p)
		}).prices()
		kit.Eq(r, "warnings", r.log.Count("retention removes"), 1)
		kit.Contains(r, r.log.String(), "topic=prices")
	})
}
