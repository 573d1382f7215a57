package catalog

import (
	"time"

	"github.com/runnelmq/runnel/bench/store"
)

// This file has the rows that last until the stores compact and the caches are full. They run only on demand.

// sustained has rounds of a million jobs or 60 s, whichever comes first, if -records and -time have their defaults.
func sustained(sizes Sizes) []Row {
	const fewOpenJobs = 2000
	jobs := sizes.Records
	row := func(name, title string, style store.Style, backlog int) Row {
		return Row{
			Name: "sustained/" + name, Title: title, Kind: Jobs, Synced: true, Clients: 64, Style: style, Count: jobs, Backlog: backlog,
			Alone: true, Timed: Timed{OnDemand: true, TimeFactor: 300},
		}
	}
	keyed := row("keyed", "typed jobs with an id and a key", store.Keyed, jobs)
	keyed.Alone = false
	expiring := row("keyed/expiring", "typed jobs with an id and a key, whose ids and history expire", store.Keyed, jobs)
	expiring.Keep = time.Duration(jobs) * 2 * time.Microsecond
	cancel := row("cancel", "cancel typed jobs with ids and one key", store.OneKey, 0)
	cancel.Kind = Cancel
	return []Row{
		row("typed", "typed jobs", store.Typed, jobs),
		keyed,
		row("keyed/bounded", "typed jobs with an id and a key, at most 2000 open", store.Keyed, fewOpenJobs),
		expiring,
		// Without a bound, the callers would enqueue the work of many minutes.
		row("steps", "workflows of ten steps, at most 2000 open", store.Steps, fewOpenJobs),
		cancel,
	}
}

// tenfold has each kind of work at its usual size, and at ten times that. The sizes are those in the code if -records has its default.
// With the default of -time, a round that is not done after ten minutes ends there.
func tenfold(sizes Sizes) (rows []Row) {
	add := func(name string, usual int, r Row) {
		r.Synced, r.Alone = true, true
		r.Timed = Timed{OnDemand: true, TimeFactor: 3000}
		usual = max(int(int64(usual)*int64(sizes.Records)/1_000_000), 1)
		for _, size := range []struct {
			suffix string
			count  int
		}{{"/1x", usual}, {"/10x", 10 * usual}} {
			r.Name, r.Count = "tenfold/"+name+size.suffix, size.count
			if r.Style == store.Scheduled || r.Style == store.Retried {
				// The delays grow with the row, so that ten times as many jobs wait at once.
				r.Delay, r.Backlog = time.Duration(r.Count)*20*time.Microsecond, r.Count
			}
			rows = append(rows, r)
		}
	}
	add("workers", 30_000, Row{
		Title: "jobs with an id and a key, 4 instances", Kind: Jobs, Suite: Workers, Clients: 256, Backlog: 100_000,
		Instances: store.Instances{Count: 4, Workers: 64},
	})
	add("due", 50_000, Row{Title: "typed jobs with random due times", Kind: Jobs, Clients: 64, Style: store.Scheduled})
	add("retries", 50_000, Row{Title: "typed jobs that fail once", Kind: Jobs, Clients: 64, Style: store.Retried})
	add("outbox/sqlite", 5000, Row{Title: "jobs through the outbox, SQLite", Kind: Jobs, Clients: 64, Database: store.SQLite})
	add("outbox/postgresql", 10_000, Row{Title: "jobs through the outbox, PostgreSQL", Kind: Jobs, Clients: 64, Database: store.PostgreSQL})
	add("compact", 1_000_000, Row{Title: "produce records and compact their topic", Kind: Compact})
	add("txn", 10_000, Row{Title: "transactions of 1 record", Kind: Txn, PerStep: 1})
	return rows
}
