package versus

import (
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnelstate"
)

// shardSystems are Runnel with and without shards in the rows shards/.
var shardSystems = []System{
	{
		Name: "Runnel, shards", Role: Subject, Suite: catalog.Shards,
		Script: runnelstate.MeasureShards, RunIfChild: runnelstate.RunInstanceIfChild,
		Only: func(r catalog.Row) bool { return r.Transport != store.Server },
		How:  "`state.NewShards` with a `Dir`, values in JSON and a partition for each shard, on an engine that syncs.",
	},
	{
		Name: "Runnel, one shard", Role: Variant, Suite: catalog.Shards, Script: runnelstate.MeasureOneShard,
		Only: func(r catalog.Row) bool { return r.Transport != store.Server && r.Kind == catalog.Events },
		How:  "The same handlers without shards, on one partition.",
	},
	{
		Name: "Runnel, shards on Kafka", Role: Subject, Suite: catalog.Shards,
		Script: runnelstate.MeasureShards, Remove: runnelstate.RemoveFromKafka,
		Only: func(r catalog.Row) bool { return r.Transport == store.Server },
		How:  "Each instance has a client and a `Dir` of its own, and in shards/deploy also a process. The broker does not sync.",
	},
	{
		Name: "Runnel, one shard on Kafka", Role: Variant, Suite: catalog.Shards,
		Script: runnelstate.MeasureOneShard, Remove: runnelstate.RemoveFromKafka,
		Only: func(r catalog.Row) bool { return r.Transport == store.Server && r.Kind == catalog.Events },
		How:  "One instance without shards, on one partition. It gets as many events as each of the shards.",
	},
}
