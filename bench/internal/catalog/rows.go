package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/bench/internal/dataset"

	"github.com/runnelmq/runnel/bench/store"
)

// Sizes are those that the flags of the runner set.
type Sizes struct {
	Records       int   // in the log that is read
	Log, LargeLog int64 // bytes of the logs that are opened after a kill
}

// Rows returns all rows, in the order in which they run.
func Rows(sizes Sizes) []Row {
	rows := slices.Concat(
		producing(), spread(), relays(), requests(), jobs(), workflows(), outboxes(),
		consuming(sizes), groups(), transactions(), sustained(sizes), tenfold(sizes), scaling(sizes),
		inSuite(Clients, kafkaClients(sizes)), inSuite(Workers, workers(sizes)), inSuite(Remote, remoteCopy(sizes)),
		inSuite(State, sums(sizes)), nexmark(sizes), inSuite(Shards, shards(sizes)), inSuite(Idle, idleService()),
		inSuite(Link, links(sizes)),
	)
	for i := range rows {
		r := &rows[i]
		r.Size = cmp.Or(r.Size, 100)
		r.Partitions = max(r.Partitions, 1)
		r.Clients = max(r.Clients, 1)
	}
	return rows
}

func producing() []Row {
	return []Row{{
		Name: "P1", Title: "produce in bulk", Kind: Bulk,
		Timed: Timed{Short: true, Reach: true},
	}, {
		Name: "P1/p16", Title: "produce in bulk, 16 partitions", Kind: Bulk, Partitions: 16,
		Timed: Timed{Reach: true},
	}, {
		Name: "P2", Title: "produce in bulk, 4 producers with a partition each", Kind: Bulk, Clients: 4, Partitions: 4,
		RatioTo: "P1",
	}, {
		Name: "P3", Title: "produce in bulk, values of 1 KiB", Kind: Bulk, Size: 1 << 10,
	}, {
		Name: "P4", Title: "produce and wait, 1 caller", Kind: Calls,
		Timed: Timed{Short: true},
	}, {
		Name: "P5/1", Title: "produce and wait, 1 caller", Kind: Calls, Synced: true,
		Timed: Timed{Short: true, Reach: true, Sustained: true, TimeFactor: 3},
	}, {
		Name: "P5/1/p16", Title: "produce and wait, 1 caller, 16 partitions", Kind: Calls, Synced: true, Partitions: 16,
		Timed: Timed{Reach: true, Sustained: true, TimeFactor: 3},
	}, {
		Name: "P5/16", Title: "produce and wait, 16 callers", Kind: Calls, Synced: true, Clients: 16,
		Timed: Timed{Sustained: true},
	}, {
		Name: "P5/64", Title: "produce and wait, 64 callers", Kind: Calls, Synced: true, Clients: 64,
		Timed: Timed{Short: true, Reach: true, Sustained: true},
	}, {
		Name: "P5/4KiB", Title: "produce and wait, values of 4 KiB", Kind: Calls, Synced: true, Size: 4 << 10,
	}, {
		Name: "P6", Title: "produce in bulk", Kind: Bulk, Synced: true,
		Timed: Timed{Short: true, Reach: true},
	}, {
		Name: "P6/p16", Title: "produce in bulk, 16 partitions", Kind: Bulk, Synced: true, Partitions: 16,
		Timed: Timed{Reach: true},
	}}
}

// spread returns the rows of callers whose keys go to many partitions or topics.
func spread() []Row {
	callers := func(name string, short bool) Row {
		return Row{
			Name: name, Title: "produce and wait, 64 callers, %s", Kind: Calls, Synced: true, Clients: 64,
			Timed: Timed{Short: short, Reach: true, Sustained: true},
		}
	}
	// The kill comes shortly before the first background sync, when the most is left to recover.
	crash := Row{
		Name: "crash/p16", Title: "open after kill -9 of 64 callers, 16 partitions", Kind: Crash, Synced: true,
		Clients: 64, Partitions: 16, Timed: Timed{Reach: true, TimeFactor: 4},
	}
	return slices.Concat(
		across(callers("P5/64/p%s", false), partitions, 4),
		across(callers("P5/64/p%s", true), partitions, 16),
		across(callers("P5/64/p%s", false), partitions, 64, 256),
		across(callers("P5/64/t%s", false), topics, 16, 256),
		[]Row{crash},
	)
}

func relays() []Row {
	relay := func(name, title string, step Step, workers, records int) Row {
		return Row{
			Name: name, Title: title, Kind: Relay, Synced: true, Step: step, Clients: workers, PerStep: records,
			Partitions: 16, Timed: Timed{Reach: true, Sustained: true},
		}
	}
	txn := relay("txn/p%s", "transactions of 100 records with offsets, %s", InTxn, 1, 100)
	return append(across(txn, partitions, 1, 10),
		relay("commit/64", "produce and wait, then commit, 64 workers", InTurn, 64, 1),
		relay("commit/async", "produce and commit at once, 1 consumer", AtOnce, 1, 1),
		relay("commit/written", "produce and commit at once, 1 consumer of unsynced records", AfterWritten, 1, 1),
	)
}

func requests() []Row {
	row := Row{
		Name: "wire/%s", Title: "Kafka requests of 100 records, 16 partitions, %s", Kind: Requests, Synced: true,
		Partitions: 16, PerStep: 100, Timed: Timed{Reach: true, Sustained: true},
	}
	return across(row, clients("producer"), 1, 8)
}

func jobs() []Row {
	busy := func(reach bool) Row {
		return Row{
			Name: "jobs/%s", Title: "enqueue and run jobs, %s", Kind: Jobs, Synced: true,
			Timed: Timed{Reach: reach, Sustained: true},
		}
	}
	tracked := busy(true)
	tracked.Name = "jobs/%s/tracked"
	tracked.Title = "enqueue and run jobs with an id, a due time and PerKey, %s"
	tracked.Tracked = true
	// All systems work for many periods of the quota. It needs root, so the row runs only on demand.
	limited := busy(false)
	limited.Name = "jobs/%s/half"
	limited.Title += ", half a core"
	limited.Cores = 0.5
	limited.Timed = Timed{OnDemand: true, TimeFactor: 10}
	idle := Row{
		Name: "jobs/idle", Title: "delay of a job to an idle worker", Kind: IdleJob, Synced: true,
		Timed: Timed{Reach: true, TimeFactor: 2},
	}
	return slices.Concat(
		across(busy(false), clients("worker"), 1, 4),
		across(limited, clients("worker"), 4),
		across(busy(false), clients("worker"), 16),
		across(busy(true), clients("worker"), 64),
		across(tracked, clients("worker"), 64),
		[]Row{idle},
	)
}

// workflows has rows that last longer than others, because each job takes many syncs.
func workflows() []Row {
	row := func(name, title string, style store.Style) Row {
		return Row{
			Name: name, Title: title + ", 64 workers", Kind: Jobs, Synced: true, Clients: 64, Style: style,
			Timed: Timed{TimeFactor: 6},
		}
	}
	typed := row("jobs/64/typed", "typed jobs with a history", store.Typed)
	typed.RatioTo = "jobs/64"
	chain := row("chain/64", "chains of ten jobs that enqueue the next and return", store.Chain)
	atomic := row("chain/64/finish", "chains of ten jobs by Finish", store.AtomicChain)
	atomic.RatioTo = chain.Name

	rows := []Row{typed, chain, atomic}
	for _, database := range []string{store.SQLite, store.PostgreSQL} {
		steps := row("steps/"+strings.ToLower(database)+"/64", "workflows of ten steps, the peer on "+database, store.Steps)
		steps.Database = database
		rows = append(rows, steps)
	}
	return rows
}

// outboxes has rows that last longer than others, because a database makes few commits in the usual time.
func outboxes() (rows []Row) {
	for _, database := range []string{store.SQLite, store.PostgreSQL} {
		key := "outbox/" + strings.ToLower(database)
		busy := Row{
			Name: key + "/%s", Title: "jobs through the outbox, end to end, " + database + ", %s", Kind: Jobs,
			Synced: true, Database: database, Timed: Timed{TimeFactor: 6},
		}
		idle := busy
		idle.Name = key + "/idle"
		idle.Title = "delay of a job through the outbox, " + database
		idle.Kind = IdleJob
		rows = slices.Concat(rows, across(busy, clients("worker"), 1, 16, 64), []Row{idle})
	}
	return rows
}

func consuming(sizes Sizes) []Row {
	return []Row{{
		Name: "P7", Title: "consume copies of records", Kind: Scan, Records: sizes.Records,
		Timed: Timed{Short: true},
	}, {
		Name: "P8", Title: "consume borrowed records", Kind: Scan, Borrow: true, Records: sizes.Records,
		Timed: Timed{Short: true},
	}, {
		Name: "P7/g1", Title: "consume copies from 4 partitions, a group of 1", Kind: GroupScan, Partitions: 4,
		Records: sizes.Records,
	}, {
		Name: "P7/g4", Title: "consume copies from 4 partitions, a group of 4", Kind: GroupScan, Partitions: 4, Clients: 4,
		Records: sizes.Records, RatioTo: "P7/g1",
	}, {
		Name: "P8/g1", Title: "borrow records from 4 partitions, a group of 1", Kind: GroupScan, Borrow: true,
		Partitions: 4,
		Records:    sizes.Records,
	}, {
		Name: "P8/g4", Title: "borrow records from 4 partitions, a group of 4", Kind: GroupScan, Borrow: true,
		Partitions: 4, Clients: 4,
		Records: sizes.Records, RatioTo: "P8/g1",
	}, {
		Name: "P9", Title: "delay from producer to consumer, at up to 50 k/s", Kind: Transit,
		Timed: Timed{Short: true},
	}, {
		Name: "P9/g4", Title: "delay from 4 producers to a group of 4, at 48 k/s", Kind: GroupTransit,
		Partitions: 4, Clients: 4,
	}, {
		Name: "P10", Title: "read one record at random", Kind: Random, Records: sizes.Records,
		Timed: Timed{Short: true},
	}, reopen("P11", sizes.Log, Timed{Short: true})}
}

func reopen(name string, logBytes int64, timed Timed) Row {
	const size = 1 << 10
	return Row{
		Name: name, Title: fmt.Sprintf("open %s after kill -9, values of 1 KiB", humanize.Bytes(uint64(logBytes))),
		Kind: Reopen, Size: size, Records: int(logBytes / (size + dataset.KeySize)), Timed: timed,
	}
}

func groups() []Row {
	// The group has that many members with the one that comes and goes.
	rebalance := func(members int) []Row {
		row := func(kind Kind) Row {
			return Row{
				Name:  fmt.Sprintf("REBALANCE/%d/%s", members, kind),
				Title: fmt.Sprintf("%s a group of %d, 100 partitions", kind, members),
				Kind:  kind, Partitions: 100, Clients: members,
			}
		}
		return []Row{row(Join), row(Leave)}
	}
	commits := []Row{{
		Name: "COMMIT/1", Title: "commit an offset, 1 consumer", Kind: Commit, Synced: true,
	}, {
		Name: "COMMIT/16", Title: "commit an offset, 16 groups", Kind: Commit, Synced: true, Clients: 16, Partitions: 16,
	}, {
		Name: "COMMIT/16/one", Title: "commit an offset, 16 goroutines of one consumer", Kind: Commit, Synced: true,
		Clients: 16, Partitions: 16, OneGroup: true,
	}}
	return slices.Concat(rebalance(2), rebalance(10), rebalance(100), commits)
}

func transactions() []Row {
	of := func(records int) Row {
		return Row{
			Name:  fmt.Sprint("TXN/", records, "/p%s"),
			Title: "transactions of " + english.Plural(records, "record", "") + ", %s",
			Kind:  Txn, Synced: true, PerStep: records,
		}
	}
	process := Row{
		Name: "PROCESS/p%s", Title: "copy a topic exactly once, %s", Kind: Process, Synced: true,
	}
	return slices.Concat(
		across(of(1), partitions, 1, 10),
		across(of(100), partitions, 1, 10),
		across(of(10_000), partitions, 1, 10),
		across(process, partitions, 1, 10),
	)
}

func scaling(sizes Sizes) []Row {
	bulk := func(name string, timed Timed) Row {
		return Row{Name: name, Title: "produce in bulk, %s", Kind: Bulk, Timed: timed}
	}
	fanOut := Row{Name: "growth/consumers/%s", Title: "deliver each record to %s", Kind: FanOut}
	group := Row{
		Name: "growth/group/%s", Title: "deliver 1000 partitions to a group of %s", Kind: Group, Partitions: 1000,
		Timed: Timed{Once: true, OnDemand: true},
	}
	return slices.Concat(
		across(bulk("size/%s", Timed{}), valueSize, 10, 100<<10),
		across(bulk("partitions/%s", Timed{}), partitions, 10, 100),
		across(fanOut, clients("consumer"), 1, 100, 1000),
		across(group, clients("member"), 1, 100, 1000),
		across(bulk("growth/size/%s", Timed{}), valueSize, 10, 100, 1<<10, 10<<10, 100<<10, 1<<20, 10<<20),
		[]Row{reopen("growth/log/small", sizes.Log, Timed{}), reopen("growth/log/large", sizes.LargeLog, Timed{})},
		// The last rows with a clock: deleting so many files keeps a disk busy for a while.
		across(bulk("growth/partitions/%s", Timed{}), partitions, 1, 100),
		across(bulk("growth/partitions/%s", Timed{Once: true}), partitions, 10_000),
		[]Row{{Name: "embed", Title: "size of a minimal program", Kind: Embed, Timed: Timed{Once: true}}},
	)
}

// A dimension sets one size of a row, and returns how the row's key and its title say so.
type dimension func(r *Row, n int) (inKey, inTitle string)

// across returns a row for each value of a dimension. The name and the title of base have a %s for it.
func across(base Row, set dimension, values ...int) []Row {
	var rows []Row
	for _, n := range values {
		r := base
		inKey, inTitle := set(&r, n)
		r.Name = fmt.Sprintf(base.Name, inKey)
		r.Title = fmt.Sprintf(base.Title, inTitle)
		rows = append(rows, r)
	}
	return rows
}

func partitions(r *Row, n int) (inKey, inTitle string) {
	r.Partitions = n
	return fmt.Sprint(n), english.Plural(n, "partition", "")
}

func topics(r *Row, n int) (inKey, inTitle string) {
	r.Partitions = n
	r.Topics = true
	return fmt.Sprint(n), english.Plural(n, "topic", "")
}

func valueSize(r *Row, n int) (inKey, inTitle string) {
	r.Size = n
	size := strings.Replace(humanize.IBytes(uint64(n)), ".0", "", 1)
	return strings.ReplaceAll(size, " ", ""), "values of " + size
}

func clients(noun string) dimension {
	return func(r *Row, n int) (inKey, inTitle string) {
		r.Clients = n
		return fmt.Sprint(n), english.Plural(n, noun, "")
	}
}
