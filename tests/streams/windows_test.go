package streams

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// randomTrial has durations of a few ms, so that many records hit the edge of a window, a gap or a grace. Half of the trials begin
// before 1970. The last record closes the windows of all others.
func randomTrial(r *rand.Rand) (tr trial) {
	switch r.IntN(3) {
	case 0:
		tr.size = 1 + r.Int64N(12)
		tr.step = tr.size
	case 1:
		tr.size = 2 + r.Int64N(11)
		tr.step = 1 + r.Int64N(tr.size-1)
	default:
		tr.gap = 2 + r.Int64N(8)
	}
	if r.IntN(2) == 0 {
		tr.grace = 1 + r.Int64N(15)
	}

	reach := tr.size + tr.gap + tr.grace
	now := []int64{-40, 900_000_000_000}[r.IntN(2)] + r.Int64N(20)
	keys := 1 + r.IntN(3)
	for range 20 + r.IntN(80) {
		now += r.Int64N(4)
		if r.IntN(15) == 0 {
			now += r.Int64N(2 * reach)
		}
		at := now
		if r.IntN(2) == 0 {
			at -= r.Int64N(reach + 5)
		}
		tr.records = append(tr.records, record{string(rune('a' + r.IntN(keys))), at})
	}
	tr.records = append(tr.records, record{"last", now + reach})
	return tr
}

func (tr trial) kind() string {
	kind := "hopping"
	switch {
	case tr.gap > 0:
		kind = "session"
	case tr.size == tr.step:
		kind = "tumbling"
	}
	if tr.grace > 0 {
		kind += " with grace"
	}
	return kind
}

// runMapped returns what Runnel should make of a trial, according to Kafka Streams. This is the whole mapping:
//
//   - Kafka has nothing before 1970, so it gets all times later by a multiple of the step.
//   - Its gap includes the end, so it gets one that is 1 ms shorter.
//   - Its sessions end at their last record, and Runnel's a gap later.
func (k *kafkaStreams) runMapped(t *testing.T, tr trial) outcome {
	shift := 1000 * max(tr.step, 1)
	mapped := tr
	mapped.gap = max(tr.gap-1, 0)
	mapped.records = nil
	for _, r := range tr.records {
		mapped.records = append(mapped.records, record{r.Key, r.At + shift})
	}
	o := k.run(t, mapped)
	for i := range o.closed {
		o.closed[i].Start -= shift
		o.closed[i].End += tr.gap - shift
	}
	return o
}

// For records out of order, both systems have the same windows with the same records, close each at the same record, and find the
// same records late.
func TestWindowsAsInKafkaStreams(t *testing.T) {
	k := startKafkaStreams(t, "Windows.java")
	type counts struct{ Trials, Records, Late, Windows int }
	byKind := map[string]counts{}
	kit.EachSeed(t, kit.Rounds(30, 600), func(t *testing.T, r *rand.Rand) {
		tr := randomTrial(r)
		got, want := onRunnel(t, tr), k.runMapped(t, tr)
		if !slices.Equal(got.late, want.late) || !slices.Equal(got.closed, want.closed) {
			t.Fatalf("the trial %+v\nRunnel:        %v\nKafka Streams: %v", tr, got, want)
		}
		c := byKind[tr.kind()]
		byKind[tr.kind()] = counts{c.Trials + 1, c.Records + len(tr.records), c.Late + len(got.late), c.Windows + len(got.closed)}
	})
	for _, kind := range slices.Sorted(maps.Keys(byKind)) {
		t.Logf("%s: %+v", kind, byKind[kind])
	}
}

// Without the mapping, the systems differ as the doc of package state says. They agree on the two cases that surprise most.
func TestDifferencesFromKafkaStreams(t *testing.T) {
	k := startKafkaStreams(t, "Windows.java")
	at := func(times ...int64) (records []record) {
		for _, time := range times {
			records = append(records, record{"a", time})
		}
		return records
	}
	for _, c := range []struct {
		name          string
		trial         trial
		runnel, kafka string
	}{
		{
			"records that are a gap apart", trial{gap: 10, records: at(100, 110, 200)},
			"{[] [{1 a 100 110 0} {2 a 110 120 1}]}", "{[] [{2 a 100 110 0,1}]}",
		},
		{
			"a window that begins before 1970", trial{size: 10, step: 5, records: at(2, 10)},
			"{[] [{1 a -5 5 0} {1 a 0 10 0}]}", "{[] [{1 a 0 10 0}]}",
		},
		{
			"a record that is late for one of its windows", trial{size: 10, step: 5, records: at(105, 104, 115)},
			"{[1] [{2 a 100 110 0,1} {2 a 105 115 0}]}", "{[1] [{2 a 100 110 0,1} {2 a 105 115 0}]}",
		},
		{
			"a record that is near a closed session", trial{gap: 10, records: []record{{"a", 100}, {"b", 112}, {"a", 105}, {"b", 200}}},
			"{[] [{1 a 100 110 0} {3 a 105 115 2} {3 b 112 122 1}]}", "{[] [{1 a 100 100 0} {3 a 105 105 2} {3 b 112 112 1}]}",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			kit.Eq(t, "Runnel", fmt.Sprint(onRunnel(t, c.trial)), c.runnel)
			kit.Eq(t, "Kafka Streams", fmt.Sprint(k.run(t, c.trial)), c.kafka)
		})
	}
}
