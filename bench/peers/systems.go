package main

import (
	"context"
	"runtime/debug"

	"github.com/runnelmq/runnel/bench/peers/store"
	"github.com/runnelmq/runnel/bench/peers/systems/bbolt"
	"github.com/runnelmq/runnel/bench/peers/systems/channel"
	"github.com/runnelmq/runnel/bench/peers/systems/goqite"
	"github.com/runnelmq/runnel/bench/peers/systems/jetstream"
	"github.com/runnelmq/runnel/bench/peers/systems/kafka"
	"github.com/runnelmq/runnel/bench/peers/systems/limit"
	"github.com/runnelmq/runnel/bench/peers/systems/pebble"
	"github.com/runnelmq/runnel/bench/peers/systems/raftwal"
	"github.com/runnelmq/runnel/bench/peers/systems/runnel"
	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/peers/systems/tidwall"
)

// A role is a system's place in the summary.
type role string

const (
	roleSubject role = "subject" // is compared with the others
	roleVariant role = "variant" // the subject with another setting; not in the summary
	roleLimit   role = "limit"   // what the machine can do
	rolePeer    role = "peer"    // an alternative
)

// A system is something that is measured.
type system struct {
	name, pkg string // pkg is its directory in systems
	module    string // its version is reported
	role      role
	how       string // its settings, in sentences
	open      store.Open
	queue     store.OpenQueue
	remove    func(context.Context, store.Config) error // deletes what open left on a server
	only      func(row) bool                            // nil: all rows
	written   string                                    // its durability in written rows, if that differs
}

func (s system) remote() bool { return s.remove != nil }

// consumerMode is Runnel in the row of borrowed reads, with another bool field of ConsumerConfig than Borrow.
func consumerMode(field string) system {
	return system{
		name: "Runnel, " + field, role: roleVariant, open: runnel.OpenWith(field),
		only: func(r row) bool { return r.Borrow }, how: "Consumers set `" + field + "`.",
	}
}

var systems = []system{
	{
		name: "Runnel", pkg: "runnel", role: roleSubject, open: runnel.Open, queue: runnel.OpenQueue,
		how: "Default settings and polls of 500 records. Written: `AcksWritten`. Jobs: `Queue.Run`, which syncs " +
			"each attempt before the handler. Unlike the others, a worker does not wait for the sync of its accept.",
	},
	consumerMode("Reuse"),
	{
		name: "machine", role: roleLimit, open: limit.Open,
		only: func(r row) bool {
			return r.reads() || r.Kind == kindCalls || r.Kind == kindIdle ||
				r.Kind == kindBulk && r.Partitions == r.Clients
		},
		how: "Not a usable log. It encodes and checksums batches into a mapped file, and in P6 syncs once. In P5 it " +
			"does group commit on blocks that were written before. A random read is a lookup and a copy. " +
			"In jobs/idle it is one sync.",
	},
	{
		name: "Go channel", pkg: "channel", role: roleLimit, open: channel.Open, written: "memory only",
		only: func(r row) bool { return r.Kind == kindTransit || r.Kind == kindEmbed },
		how:  "A buffered channel of copies. It is the limit in P9 and the empty program in embed.",
	},
	{
		name: "bbolt", pkg: "bbolt", module: "go.etcd.io/bbolt", role: rolePeer, open: bbolt.Open,
		queue: bbolt.OpenQueue,
		how: "Transactions of 1 MiB, `FillPercent` 1. Concurrent callers use `Batch`, sized to their number. " +
			"Written: `NoSync`. It has no checksums on records. " +
			"Jobs: one put and one delete each, handed over in memory, with no count of attempts.",
	},
	{
		name: "pebble", pkg: "pebble", module: "github.com/cockroachdb/pebble/v2", role: rolePeer, open: pebble.Open,
		written: "buffered",
		how: "Batches of 1 MiB, memtables of 64 MiB, a cache of 256 MiB, no compression. Written: `NoSync`, which is " +
			"weaker: kill -9 can lose the last records.",
	},
	{
		name: "JetStream", pkg: "jetstream", module: "github.com/nats-io/nats-server/v2", role: rolePeer,
		open: jetstream.Open, queue: jetstream.OpenQueue,
		how: "Embedded, in-process connection, file store, ordered consumers, direct get. Written: fast-ingest " +
			"batches. Synced: `SyncAlways`, and in bulk atomic batches of 1000. " +
			"Jobs: a work-queue stream and `DoubleAck`, which waits until the job is removed.",
	},
	{
		name: "tidwall/wal", pkg: "tidwall", module: "github.com/tidwall/wal", role: rolePeer, open: tidwall.Open,
		how: "Batches of 1 MiB, a cache of 12 segments. It has no group commit, so callers take turns. " +
			"Written: `NoSync`. Borrowed: `NoCopy`. It has no checksums, and loads its last 20 MB when it opens.",
	},
	{
		name: "raft-wal", pkg: "raftwal", module: "github.com/hashicorp/raft-wal", role: rolePeer, open: raftwal.Open,
		written: "synced",
		only:    func(r row) bool { return r.durability() != "written" || r.Kind == kindReopen },
		how:     "Batches of 1 MiB. It has no group commit, so callers take turns. It always syncs.",
	},
	{
		name: "kfake", pkg: "kafka", module: "github.com/twmb/franz-go/pkg/kfake", role: rolePeer, open: kafka.Open,
		how: "With `DataDir`; franz-go over pipes, no compression. Synced: `SyncWrites`.",
	},
	{
		name: "SQLite", pkg: "sqlite", module: "modernc.org/sqlite", role: rolePeer, open: sqlite.Open,
		how: "Pure Go, WAL mode, mapped reads, prepared statements, transactions of 1 MiB. Callers take turns. " +
			"Written: `synchronous=off`. Synced: `full`.",
	},
	{
		name: "goqite", module: "maragu.dev/goqite", role: rolePeer, queue: goqite.OpenQueue,
		how: "On the same SQLite, with one connection. Workers poll an empty queue every 10 ms.",
	},
	{
		name: "Kafka", role: rolePeer, open: kafka.OpenRemote, remove: kafka.RemoveRemote,
		only: func(r row) bool { return r.Kind != kindReopen && r.Kind != kindEmbed },
		how:  "franz-go over TCP, one replica, no compression. Synced: `flush.messages=1`.",
	},
}

// version returns the version of the system's module in this program, or "".
func (s system) version() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range info.Deps {
			if m.Path == s.module {
				return m.Version
			}
		}
	}
	return ""
}
