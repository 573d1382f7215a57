package versus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/stream"
)

// A trial is one row by one system.
type trial struct {
	row
	System, Dir, Address string
	Time                 time.Duration // for which the clock runs
	MaxBytes             int           // ends a measurement that writes so much before its time is over
	Have, Add            int           // catalog.Reopen: the records in the log, and those to add
	Acknowledged         []int         // catalog.Crash: the records of each caller before the kill
	CountAll             bool          // the disk's bytes include what a system writes after the clock has stopped

	system      System
	gen         *dataset.Generator
	log         store.Log
	begun       time.Time // before the log was opened
	sample      harness.Sample
	stopCallers func() // of kindVictim
}

// errEnough ends a read early.
var errEnough = errors.New("enough records")

// run does the work and verifies it. It leaves the log open.
func (t *trial) run(ctx context.Context, s System) (err error) {
	t.system = s
	t.gen = dataset.NewGenerator(t.Size)
	t.sample = harness.Sample{}
	t.begun = time.Now()
	switch t.Kind {
	case catalog.Jobs, catalog.IdleJob:
		return t.jobs(ctx, t.work)
	case catalog.Cancel:
		return t.jobs(ctx, t.cancel)
	case catalog.Compact:
		return t.compact(ctx)
	case catalog.FanOut, catalog.Group:
		return t.consumers(ctx)
	case catalog.Relay:
		return t.relay(ctx)
	case catalog.GroupScan:
		return t.withEngine(ctx, t.groupScan)
	case catalog.GroupTransit:
		return t.withEngine(ctx, t.groupTransit)
	case catalog.Join, catalog.Leave:
		return t.withEngine(ctx, t.rebalance)
	case catalog.Commit:
		return t.commits(ctx)
	case catalog.Txn:
		return t.transactions(ctx)
	case catalog.Process:
		return t.process(ctx)
	case catalog.Events, catalog.Updates:
		t.sample, err = s.Script(ctx, t.Row, store.Config{Dir: t.Dir, Address: t.Address}, t.Time)
		return err
	}
	diskBefore, _ := host.DiskCounts(t.Dir)
	if t.Reads() && !s.remote() {
		if err := cacheFiles(t.Dir); err != nil {
			return err
		}
	}
	log, err := s.Open(ctx, t.config())
	if err != nil {
		return fmt.Errorf("open: %w", err)
	}
	t.log = log
	switch t.Kind {
	case catalog.Calls:
		return t.calls()
	case catalog.Bulk:
		if err := t.bulk(); err != nil || !t.CountAll {
			return err
		}
		return t.countBulkBytes(diskBefore)
	case catalog.Requests:
		return t.requests()
	case kindVictim:
		return t.callUntilKilled()
	case catalog.Crash:
		return t.openCrashed()
	case kindFill:
		return t.fill(0, t.Records)
	case catalog.Scan:
		return t.scan()
	case catalog.Random:
		return t.random()
	case catalog.Transit:
		return t.transit(ctx)
	case catalog.Fetch:
		return t.fetch()
	case catalog.RoundTrip:
		return t.roundTrips(ctx)
	case catalog.Reopen:
		return t.reopen()
	}
	return fmt.Errorf("unknown workload %q", t.Kind)
}

// withEngine runs work on an engine that has the trial's topic, and closes the engine with all its clients.
func (t *trial) withEngine(ctx context.Context, work func(context.Context, *stream.Engine) error) error {
	e, err := runnel.Engine(ctx, t.config())
	if err != nil {
		return err
	}
	return errors.Join(work(ctx, e), e.Close())
}

func (t *trial) close() error {
	if t.stopCallers != nil {
		t.stopCallers()
	}
	log := t.log
	if log == nil {
		return nil
	}
	t.log = nil
	return log.Close()
}

func (t *trial) config() store.Config {
	c := store.Config{
		Dir: t.Dir, Address: t.Address, Partitions: t.Partitions, ValueSize: t.Size, Synced: t.Synced, Borrow: t.Borrow,
		Topics: t.Topics, Tracked: t.Tracked, Database: t.Database, Style: t.Style,
		Transport: t.Transport, Instances: t.Instances, Keep: t.Keep, Delay: t.Delay,
		MaxRecords: cmp.Or(t.Records, t.maxRecords()),
	}
	switch t.Kind {
	case catalog.Calls, catalog.Transit, catalog.RoundTrip, kindVictim:
		c.Callers = t.Clients
	}
	return c
}

// maxRecords limits a partition. Each client can send at least two records, one before the clock starts.
func (t *trial) maxRecords() int {
	return max(t.MaxBytes/machine.RecordBound(store.KeySize+t.Size)/t.Partitions, 2*t.Clients)
}

// maxPerClient limits the records of a client whose keys choose the partitions.
func (t *trial) maxPerClient() int { return t.maxRecords() * t.Partitions / t.Clients }

// A clock says when a phase is over, without the time being read for each record. The zero clock never ends.
type clock struct {
	harness.Stopwatch // only of a phase that is measured
	over              atomic.Bool
}

func newClock(d time.Duration) *clock {
	c := &clock{}
	time.AfterFunc(d, func() { c.over.Store(true) })
	return c
}

// start begins the measured phase.
func (t *trial) start() *clock {
	if t.Growth() {
		t.sample[harness.SetupTime] = float64(time.Since(t.begun))
	}
	stopwatch := harness.Start(t.counters())
	c := newClock(t.Time)
	c.Stopwatch = stopwatch
	return c
}

// counters watch the disk only where records are synced. Other writes reach it at any time, and a server has its own disk.
func (t *trial) counters() harness.Counters {
	if !t.Synced || t.system.remote() || t.system.Postgres {
		return harness.Counters{}
	}
	// Settling would write the pages that a bulk writer has prepared, and slow it down. See countBulkBytes.
	return harness.Counters{Dir: t.Dir, Settle: t.CountAll && t.Kind != catalog.Bulk}
}

// stop ends the measured phase, and adds its figures to the trial's.
func (t *trial) stop(c *clock, records int) {
	maps.Copy(t.sample, c.Stop(records))
	perRecord, wrote := t.sample[harness.DiskPerRecord]
	_, countsSyncs := t.sample[harness.DiskPerSync]
	if wrote && !countsSyncs && t.Kind == catalog.Calls && t.Clients == 1 {
		t.sample[harness.DiskPerSync] = perRecord // a lone caller has a sync for each record
	}
	if t.Growth() {
		t.sample.SetUsage(t.Dir)
	}
}

// verify compares every byte of a partition. counts are the records of its shards, which begin with its own number.
func (t *trial) verify(partition int, counts ...int) error {
	check := dataset.NewChecker(t.gen, partition, len(counts))
	if err := t.log.Scan(partition, check.Add); err != nil {
		return fmt.Errorf("verify partition %d: %w", partition, err)
	}
	if !slices.Equal(check.Next, counts) {
		return fmt.Errorf("verify partition %d: read %v records, wrote %v", partition, check.Next, counts)
	}
	t.sample[harness.Verified] += float64(check.Offset)
	return nil
}

func sum(counts []int) (total int) {
	for _, n := range counts {
		total += n
	}
	return total
}
