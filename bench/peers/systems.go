package main

import (
	"slices"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/bench/peers/systems/bbolt"
	"github.com/runnelmq/runnel/bench/peers/systems/dbos"
	"github.com/runnelmq/runnel/bench/peers/systems/goqite"
	"github.com/runnelmq/runnel/bench/peers/systems/jetstream"
	"github.com/runnelmq/runnel/bench/peers/systems/kafka"
	"github.com/runnelmq/runnel/bench/peers/systems/pebble"
	"github.com/runnelmq/runnel/bench/peers/systems/raftwal"
	"github.com/runnelmq/runnel/bench/peers/systems/river"
	"github.com/runnelmq/runnel/bench/peers/systems/runneloutbox"
	"github.com/runnelmq/runnel/bench/peers/systems/runnelwire"
	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/peers/systems/tidwall"
	"github.com/runnelmq/runnel/bench/store"
)

const adapters = "github.com/runnelmq/runnel/bench/peers/systems/"

// peers are all systems beside those of the program bench. Their order decides their colours in the charts.
var peers = slices.Concat(alternatives, brokers, serviceSystems, stateSystems, linkSystems)

var riverStyles = []store.Style{store.Typed, store.Keyed}

// alternatives take part in the rows that are in no suite.
var alternatives = []versus.System{
	{
		Name: "bbolt", Package: adapters + "bbolt",
		Module: "go.etcd.io/bbolt", Open: bbolt.Open,
		OpenQueue: bbolt.OpenQueue, Shares: true,
		How: "One file with a bucket for each partition or topic. " +
			"Transactions of 1 MiB, `FillPercent` 1. Concurrent callers use `Batch`, sized to their number. " +
			"Written: `NoSync`. It has no checksums on records. " +
			"Jobs: one put and one delete each, handed over in memory, with no count of attempts.",
	},
	{
		Name: "pebble", Package: adapters + "pebble",
		Module: "github.com/cockroachdb/pebble/v2", Open: pebble.Open,
		Written: "buffered", Shares: true,
		How: "One store with a key prefix for each partition or topic. " +
			"Batches of 1 MiB, memtables of 64 MiB, a cache of 256 MiB, no compression. Written: `NoSync`, which is " +
			"weaker: kill -9 can lose the last records.",
	},
	{
		Name: "JetStream", Package: adapters + "jetstream",
		Module: "github.com/nats-io/nats-server/v2",
		Open:   jetstream.Open, OpenQueue: jetstream.OpenQueue,
		How: "A stream for each partition. " +
			"Embedded, in-process connection, file store, ordered consumers, direct get. Written: fast-ingest " +
			"batches. Synced: `SyncAlways`, and in bulk atomic batches of 1000. " +
			"Jobs: a work-queue stream and `DoubleAck`, which waits until the job is removed.",
	},
	{
		Name: "tidwall/wal", Package: adapters + "tidwall",
		Module: "github.com/tidwall/wal", Open: tidwall.Open,
		How: "A log for each partition, batches of 1 MiB, a cache of 12 segments. " +
			"It has no group commit, so the callers of a partition take turns. " +
			"Written: `NoSync`. Borrowed: `NoCopy`. It has no checksums, and loads its last 20 MB when it opens.",
	},
	{
		Name: "raft-wal", Package: adapters + "raftwal",
		Module: "github.com/hashicorp/raft-wal", Open: raftwal.Open,
		Written: "synced",
		Only:    func(r catalog.Row) bool { return r.Durability() != "written" || r.Kind == catalog.Reopen },
		How: "One log for all partitions, which is read whole at open if there are several. " +
			"Batches of 1 MiB. It has no group commit, so callers take turns. It always syncs.",
	},
	{
		Name: "kfake", Package: adapters + "kafka",
		Module: "github.com/twmb/franz-go/pkg/kfake", Open: kafka.Open, Wire: true,
		How: "With `DataDir`; franz-go over pipes, no compression. Synced: `SyncWrites`.",
	},
	{
		Name: "SQLite", Package: adapters + "sqlite",
		Module: "modernc.org/sqlite", Open: sqlite.Open,
		How: "Pure Go, WAL mode, mapped reads, prepared statements, transactions of 1 MiB. Callers take turns. " +
			"Written: `synchronous=off`. Synced: `full`.",
	},
	{
		Name:   "goqite",
		Module: "maragu.dev/goqite", OpenQueue: goqite.OpenQueue,
		How: "On the same SQLite, with one connection. Workers poll an empty queue every 10 ms.",
	},
	{
		Name: "Kafka", Open: kafka.OpenRemote, Remove: kafka.RemoveRemote, Wire: true,
		Only: func(r catalog.Row) bool {
			return r.Kind != catalog.Reopen && r.Kind != catalog.Crash && r.Kind != catalog.Embed
		},
		How: "franz-go over TCP, one replica, no compression. Synced: `flush.messages=1`.",
	},
	{
		Name: "River, SQLite", OpenQueue: river.OpenOnSQLite, OpenStyled: river.OpenOnSQLite, Styles: riverStyles,
		How: "On the same SQLite (`synchronous=full`), with one connection. `FetchCooldown` and `FetchPollInterval` are " +
			"1 ms, their minimum; River adds up to 10 ms to each poll. It stores completions in batches, and a worker " +
			"does not wait for them. Jobs with an id and a key are unique by their arguments, and those of a key may run at the same time.",
	},
	{
		Name: "River, PostgreSQL", Postgres: true, Only: hasNoQuota,
		OpenQueue: river.OpenOnPostgres, OpenStyled: river.OpenOnPostgres, Styles: riverStyles,
		How: "The same on PostgreSQL (`synchronous_commit=on`), with pgx and a connection for each caller. " +
			"`FetchPollInterval` is 50 ms, which is faster there, since the database announces new jobs.",
	},
	{
		Name: "River, PostgreSQL, batched", Postgres: true, Only: hasNoQuota,
		OpenQueue: river.OpenOnPostgresBatching, OpenStyled: river.OpenOnPostgresBatching, Styles: riverStyles,
		How: "The same, but callers that wait at the same time share one `InsertMany`.",
	},
	{
		Name: "River", Module: "github.com/riverqueue/river", OpenInDatabase: river.OpenInDatabase,
		How: "In the rows of the outbox it calls `InsertTx`, with the settings above for each database.",
	},
	{
		Name:   "DBOS",
		Module: "github.com/dbos-inc/dbos-transact-golang", OpenStyled: dbos.OpenQueue, Styles: []store.Style{store.Steps},
		How: "Each caller runs one workflow at a time, without a queue. On the same SQLite as River (`synchronous=full`, " +
			"one connection), or on PostgreSQL with a connection for each caller.",
	},
	{
		Name: "Runnel, wire", Role: versus.Subject, Open: runnelwire.Open, Wire: true,
		Only: func(r catalog.Row) bool { return r.Kind == catalog.Requests },
		How:  "`stream/wire` with default settings; franz-go over pipes, `acks=all`, no compression.",
	},
	{
		Name: "Runnel, outbox", Role: versus.Subject, OpenInDatabase: runneloutbox.OpenQueue,
		How: "`stream/outbox` with default settings and `Notify`, on the same database and connections as River. " +
			"A transaction inserts one row of the application and one job. Handlers do not call `Once`.",
	},
}

// hasNoQuota leaves a system with a server out of the rows that limit the CPU time, since the limit would not apply to the server.
func hasNoQuota(r catalog.Row) bool { return r.Cores == 0 }

func inProcess(r catalog.Row) bool { return r.Transport != store.Server }
func asServer(r catalog.Row) bool  { return r.Transport == store.Server }

// brokers are the systems of the suite catalog.Clients.
var brokers = []versus.System{
	{
		Name: "Runnel, in memory", Role: versus.Subject, Suite: catalog.Clients, Only: inProcess, Open: runnelwire.OpenInMemory,
		How: "`stream/wire` with default settings, on `OpenMemory`.",
	},
	{
		Name: "kfake, in memory", Suite: catalog.Clients, Only: inProcess, Open: kafka.OpenInMemory,
		How: "One broker with default settings.",
	},
	{
		Name: "least broker", Role: versus.Limit, Suite: catalog.Clients, Only: inProcess, Open: kafka.OpenLeast,
		How: "It checks nothing, and shows what the client and the transport allow.",
	},
	{
		Name: "Runnel, written server", Role: versus.Subject, Suite: catalog.Clients, Only: asServer,
		Open: runnelwire.OpenServer("written"), RunIfChild: runnelwire.ServeIfChild,
		How: "With `AckBeforeSync`, which is what Kafka does.",
	},
	{
		Name: "Runnel, synced server", Role: versus.Variant, Suite: catalog.Clients, Only: asServer,
		Open: runnelwire.OpenServer("synced"), RunIfChild: runnelwire.ServeIfChild,
		How: "With default settings, so it syncs before it acknowledges.",
	},
	{
		Name: "Kafka, written server", Suite: catalog.Clients, Only: asServer, Open: kafka.OpenRemote, Remove: kafka.RemoveRemote,
		How: "One replica. Warm up its JVM with some rounds first.",
	},
}
