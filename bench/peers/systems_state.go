package main

import (
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/bench/peers/systems/flink"
	"github.com/runnelmq/runnel/bench/peers/systems/kafkastreams"
	"github.com/runnelmq/runnel/bench/peers/systems/sqliteusage"
)

func countsEvents(r catalog.Row) bool { return r.Kind == catalog.Events && !r.IsNexmark() }

// stateSystems are the alternatives in the suites catalog.State and catalog.Shards.
var stateSystems = []versus.System{
	{
		Name: "Kafka Streams", Suite: catalog.State, Only: countsEvents, Script: kafkastreams.Measure, Remove: kafkastreams.Remove,
		How: "Version 4.4.0 with `exactly_once_v2`, the Processor API, RocksDB behind the record cache, and values in JSON. " +
			"The JVM first warms up with a fifth of the events. The broker does not sync. Ids never expire, and no minute is closed.",
	},
	{
		Name: versus.SQLiteSums, Suite: catalog.State, Only: countsEvents, Script: sqliteusage.Measure,
		How: "Pure Go, WAL mode, `synchronous=full`, a cache of 64 MiB, and upserts in transactions of 10,000 events, " +
			"which are in a table of the same database. Each minute is read and deleted when it is over.",
	},
	{
		Name: versus.FlinkOnRocksDB, Suite: catalog.State, Only: flink.Takes, Host: flink.Host{},
		How: "Version 2.3.0 in one JVM that has warmed up, with the DataStream API, a parallelism of 1, object reuse and no Kryo. " +
			"It takes an incremental, exactly-once checkpoint each second. RocksDB has 512 MiB and Bloom filters. The events are JSON " +
			"in memory, and the results go to a file without a transaction. The CPU time leaves out the JIT compiler.",
	},
	{
		Name: versus.FlinkOnHeap, Suite: catalog.State, Only: flink.Takes, Host: flink.Host{},
		How: "The same with the state as objects on the heap, and full checkpoints.",
	},
	{
		Name: "Kafka Streams, threads", Suite: catalog.Shards, Once: true, Script: kafkastreams.Measure, Remove: kafkastreams.Remove,
		Only: func(r catalog.Row) bool { return r.Kind == catalog.Events && r.Instances.Count <= 1 },
		How:  "Version 4.4.0 as in the rows state/, in one instance with a thread and a partition for each shard. It has one round.",
	},
}
