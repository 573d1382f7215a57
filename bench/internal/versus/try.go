package versus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
)

// TriedRows are the keys of one row for each path through an adapter.
var TriedRows = []string{
	"P5/16", "P6", "P2", "P4", "P7", "P8", "P9", "P10", "P11", "partitions/10", "growth/consumers/100",
	"growth/group/100", "jobs/16", "jobs/64/tracked",
	"jobs/idle", "P5/64/p16", "P5/64/t16", "P6/p16", "crash/p16", "txn/p10", "commit/64",
	"commit/written", "wire/8", "P8/g4", "P9/g4", "REBALANCE/10/join", "REBALANCE/2/leave", "COMMIT/16",
	"COMMIT/16/one", "TXN/100/p10", "PROCESS/p10", "outbox/sqlite/16", "chain/64", "chain/64/finish", "steps/sqlite/64",
	"sustained/keyed", "sustained/keyed/expiring", "sustained/cancel", "tenfold/due/1x", "tenfold/retries/1x", "tenfold/compact/1x",
	"clients/pipe/produce/100B", "clients/pipe/consume/100B", "clients/pipe/produce/1KiB", "clients/pipe/consume/1KiB",
	"clients/tcp/calls", "clients/tcp/trip", "clients/server/trip",
	"workers/4", "workers/apart", "workers/idle",
	"state/sum", "state/meter", "state/update", "nexmark/q5", "nexmark/q19", "shards/compute", "shards/meter",
}

// ErrNotTaken says that a system takes no part in a row, or needs a server or a Session for it.
var ErrNotTaken = errors.New("the system takes no part in the row")

// Try checks an adapter. It runs a row in this process and in the empty directory dir, at a size that takes
// milliseconds, and fails unless the records are verified and the row has its figure.
func Try(ctx context.Context, s System, key, dir string) error {
	t := tinyTrial(key, dir)
	if s.remote() || s.Postgres || s.Host != nil || !t.takes(s) {
		return ErrNotTaken
	}
	if err := t.runHere(ctx, s); err != nil {
		return err
	}
	if _, ok := t.sample[t.headline()]; !ok || t.sample[harness.Verified] == 0 {
		return fmt.Errorf("incomplete figures: %v", t.sample)
	}
	return nil
}

func tinyTrial(key, dir string) *trial {
	rows := allRows(&options{records: 200, log: 1e5})
	r := rows[slices.IndexFunc(rows, func(r row) bool { return r.Name == key })]
	r.Clients = min(r.Clients, 4)
	r.Partitions = min(r.Partitions, 4)
	return &trial{row: r, Dir: dir, Time: 2 * time.Millisecond, MaxBytes: 20_000, Have: r.Records}
}

// runHere runs a trial in this process, after writing the log that it reads.
func (t *trial) runHere(ctx context.Context, s System) error {
	if t.Reads() || t.Kind == catalog.Reopen {
		fill := *t
		fill.Kind = kindFill
		if err := errors.Join(fill.run(ctx, s), fill.close()); err != nil {
			return err
		}
	}
	if t.Kind == catalog.Crash {
		victim := *t
		victim.Kind = kindVictim
		if err := errors.Join(victim.run(ctx, s), victim.close()); err != nil {
			return err
		}
		t.Acknowledged = victim.Acknowledged
	}
	return errors.Join(t.run(ctx, s), t.close())
}
