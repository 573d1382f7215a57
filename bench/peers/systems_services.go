package main

import (
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/bench/peers/systems/river"
	"github.com/runnelmq/runnel/bench/peers/systems/runnelidle"
	"github.com/runnelmq/runnel/bench/peers/systems/runnelworkers"
	"github.com/runnelmq/runnel/bench/systems/remotecopy"
)

func callersApart(r catalog.Row) bool { return r.Instances.CallersApart }

// serviceSystems are those of the suites catalog.Workers, catalog.Remote and catalog.Idle.
var serviceSystems = []versus.System{
	{
		Name: "Runnel, workers", Role: versus.Subject, Suite: catalog.Workers, OpenQueue: runnelworkers.OpenServed,
		Only: func(r catalog.Row) bool { return r.Kind != catalog.Scripted },
		How:  "Instances with `FullQueues` on one Runnel, which syncs. `PerKey` is 1 for 10,000 keys, and ids are kept for an hour.",
	},
	{
		Name: "Runnel, embedded", Role: versus.Limit, Suite: catalog.Workers, OpenQueue: runnelworkers.OpenEmbedded,
		Only: func(r catalog.Row) bool { return r.Instances.Count == 1 || r.Instances.OnlyLast },
		How:  "The same queue in the engine's own process.",
	},
	{
		Name: "Runnel, workers on Kafka", Role: versus.Subject, Suite: catalog.Workers, OpenQueue: runnelworkers.OpenOnKafka,
		Script: runnelworkers.Takeover, Remove: runnelworkers.RemoveFromKafka,
		Only: func(r catalog.Row) bool { return !callersApart(r) },
		How:  "The same instances on Kafka, which does not sync. The first of them is the keeper.",
	},
	{
		Name: "River, Insert", Suite: catalog.Workers, Postgres: true, Only: callersApart, OpenQueue: river.OpenInstances,
		How: "On PostgreSQL, with unique jobs and a `FetchCooldown` of 5 ms. It does not run the jobs of a key one at a time.",
	},
	{
		Name: "River, InsertMany", Suite: catalog.Workers, Postgres: true, Only: callersApart, OpenQueue: river.OpenInstancesBatching,
		How: "The same, but callers that wait at the same time share one `InsertMany`.",
	},
	copySystem("Runnel, with a copy", versus.Subject, remotecopy.Runnel, "Default settings, on MinIO."),
	copySystem("Runnel, without a copy", versus.Limit, remotecopy.RunnelAlone, "Default settings."),
	copySystem("SQLite, with Litestream", versus.Peer, remotecopy.Litestream, "Litestream has its default settings."),
	copySystem("SQLite, without a copy", versus.Variant, remotecopy.SQLiteAlone, "Its shell, in WAL mode and with `synchronous=full`."),
	{
		Name: "Runnel, idle", Role: versus.Subject, Suite: catalog.Idle, Script: runnelidle.Measure,
		How: "Default settings. The outbox is in SQLite.",
	},
}

func copySystem(name string, role versus.Role, side remotecopy.Side, how string) versus.System {
	return versus.System{
		Name: name, Role: role, Suite: catalog.Remote, How: how,
		Only: side.Takes, Script: side.Measure, RunIfChild: remotecopy.RunInstanceIfChild,
	}
}
