package main

import "github.com/runnelmq/runnel/bench/internal/harness"

// Sizes of values, in bytes.
const (
	smallValue = 100
	bulkValue  = 1024
)

// A row is one kind of work.
type row struct {
	key, title string
	sides      []side
	valueSize  int
	metered    bool // requests pass the meter, which takes CPU from this process
	measure    func(*trial) (harness.Sample, error)
}

// A side is a system with or without its copy.
type side struct {
	name   string
	system system
	copied bool
}

var (
	runnelCopied = side{"Runnel", runnel{}, true}
	runnelAlone  = side{"Runnel without a copy", runnel{}, false}
	sqliteCopied = side{"SQLite with Litestream", sqlite{}, true}
	sqliteAlone  = side{"SQLite without a copy", sqlite{}, false}

	copiedSides = []side{runnelCopied, sqliteCopied}
	runnelSides = []side{runnelCopied, runnelAlone}
	allSides    = []side{runnelCopied, runnelAlone, sqliteCopied, sqliteAlone}
	onlyRunnel  = []side{runnelCopied}
)

func withoutCopy(s side) side {
	if s.system == sqliteAlone.system {
		return sqliteAlone
	}
	return runnelAlone
}

var rows = []row{
	{"trickle", "100 synced writes a second, and the delay until each is in the store", copiedSides, smallValue, true, trickle},
	{"idle", "no writes", copiedSides, smallValue, true, idle},
	{"bulk", "values of 1 KiB in bulk, then a rest of -time", copiedSides, bulkValue, true, bulk},
	{"restore", "a restore of values of 1 KiB", copiedSides, bulkValue, false, restore},
	{"synced/1", "one caller writes and waits", allSides, smallValue, false, synced(1)},
	{"synced/64", "64 callers write and wait", runnelSides, smallValue, false, synced(64)},
	{"acknowledge", "256 callers write and wait for the store, with Remote.Sync", onlyRunnel, smallValue, true, acknowledge},
	{"pause/one", "the slowest append in each 100 ms, to one of many partitions", runnelSides, smallValue, false, pause(false)},
	{"pause/all", "the same, to all partitions in turn", runnelSides, smallValue, false, pause(true)},
	{"outage", "jobs are scheduled while the store is down", runnelSides, smallValue, true, outage},
	{"takeover/empty", "kills and a handover", onlyRunnel, smallValue, false, takeoverEmpty},
	{"takeover/jobs", "the same, with waiting jobs that have ids", onlyRunnel, smallValue, false, takeoverJobs},
	{"takeover/records", "the same, with values of 1 KiB", onlyRunnel, bulkValue, false, takeoverRecords},
}
