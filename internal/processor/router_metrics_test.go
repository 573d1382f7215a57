package processor

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestMetricsOfTwoShardsAddUp(t *testing.T) {
	type metrics = stream.ProcessorMetrics
	early, late := time.Unix(1, 0), time.Unix(2, 0)
	a, b := stream.TopicPartition{Topic: "a"}, stream.TopicPartition{Topic: "b"}
	input := func(newest time.Time, behind time.Duration, slowest int32) map[string]stream.InputMetrics {
		return map[string]stream.InputMetrics{"in": {Newest: newest, Behind: behind, Slowest: slowest}}
	}
	for _, c := range []struct {
		name             string
		one, other, want metrics
	}{
		{"counts", metrics{Keys: 1, Late: 2, Dead: 3, Lag: 4}, metrics{Keys: 10, Late: 20, Dead: 30, Lag: 40},
			metrics{Keys: 11, Late: 22, Dead: 33, Lag: 44}},
		{"an unknown lag", metrics{Lag: -1}, metrics{Lag: 5}, metrics{Lag: -1}},
		{"one owner", metrics{Owner: "x"}, metrics{Owner: "x"}, metrics{Owner: "x"}},
		{"two owners", metrics{Owner: "x", IsOwner: true}, metrics{Owner: "y", IsElsewhere: true}, metrics{IsOwner: true, IsElsewhere: true}},
		{"the earlier clock", metrics{Clock: late}, metrics{Clock: early}, metrics{Clock: early}},
		{"a clock that is not set", metrics{}, metrics{Clock: late}, metrics{Clock: late}},
		{"the longest stuck", metrics{Stuck: "x", StuckSince: late}, metrics{Stuck: "y", StuckSince: early, StuckOffset: 3},
			metrics{Stuck: "y", StuckSince: early, StuckOffset: 3}},
		{"a lookup that holds both", metrics{Holding: []stream.TopicPartition{a}}, metrics{Holding: []stream.TopicPartition{a, b}},
			metrics{Holding: []stream.TopicPartition{a, b}}},
		{"an input", metrics{Inputs: input(late, time.Second, 0)}, metrics{Inputs: input(early, time.Hour, 1)},
			metrics{Inputs: input(late, time.Hour, 1)}},
	} {
		for _, order := range [][]metrics{{c.one, c.other}, {c.other, c.one}} {
			var all metrics
			for i, m := range order {
				addShard(&all, form.Shard{Index: i, Count: 2}, m)
			}
			want := c.want
			want.Shards = order
			kit.Eq(t, c.name, all, want)
		}
	}
}
