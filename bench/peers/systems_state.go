//go:build !nostate

package main

import (
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/bench/peers/systems/kafkastreams"
	"github.com/runnelmq/runnel/bench/peers/systems/sqliteusage"
)

func countsEvents(r catalog.Row) bool { return r.Kind == catalog.Events && !r.IsNexmark() }

// stateSystems are the alternatives in the suite catalog.State.
var stateSystems = []versus.System{
	{
		Name: "Kafka Streams", Suite: catalog.State, Only: countsEvents, Script: kafkastreams.Measure, Remove: kafkastreams.Remove,
		How: "Version 4.4.0 with `exactly_once_v2`, the Processor API, RocksDB behind the record cache, and values in JSON. " +
			"The JVM first warms up with a fifth of the events. The broker does not sync. Ids never expire, and no minute is closed.",
	},
	{
		Name: "SQLite, sums", Suite: catalog.State, Only: countsEvents, Script: sqliteusage.Measure,
		How: "Pure Go, WAL mode, `synchronous=full`, a cache of 64 MiB, and upserts in transactions of 10,000 events, " +
			"which are in a table of the same database. Each minute is read and deleted when it is over.",
	},
}
