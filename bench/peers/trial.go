package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/bench/peers/store"
)

// A trial is one row by one system.
type trial struct {
	row
	System, Dir, Address string
	Time                 time.Duration // for which the clock runs
	MaxBytes             int           // ends a measurement that writes so much before its time is over
	Have, Add            int           // kindReopen: the records in the log, and those to add

	system system
	gen    *dataset.Generator
	log    store.Log
	begun  time.Time // before the log was opened
	sample sample
}

// errEnough ends a read early.
var errEnough = errors.New("enough records")

// run does the work and verifies it. It leaves the log open.
func (t *trial) run(ctx context.Context, s system) (err error) {
	t.system, t.gen, t.sample = s, dataset.NewGenerator(t.Size), sample{}
	t.begun = time.Now()
	switch t.Kind {
	case kindJobs, kindIdle:
		return t.jobs(ctx)
	case kindFanOut, kindGroup:
		return t.consumers(ctx)
	}
	if t.reads() && !s.remote() {
		if err := cacheFiles(t.Dir); err != nil {
			return err
		}
	}
	log, err := s.open(ctx, t.config())
	if err != nil {
		return fmt.Errorf("open: %w", err)
	}
	t.log = log
	switch t.Kind {
	case kindCalls:
		return t.calls()
	case kindBulk:
		return t.bulk()
	case kindFill:
		return t.fill(0, t.Records)
	case kindScan:
		return t.scan()
	case kindRandom:
		return t.random()
	case kindTransit:
		return t.transit(ctx)
	case kindReopen:
		return t.reopen()
	}
	return fmt.Errorf("unknown workload %q", t.Kind)
}

func (t *trial) close() error {
	if t.log == nil {
		return nil
	}
	return t.log.Close()
}

func (t *trial) config() store.Config {
	c := store.Config{
		Dir: t.Dir, Address: t.Address, Partitions: t.Partitions, ValueSize: t.Size, Synced: t.Synced, Borrow: t.Borrow,
		MaxRecords: cmp.Or(t.Records, t.maxRecords()),
	}
	if t.Kind == kindCalls || t.Kind == kindTransit {
		c.Callers = t.Clients
	}
	return c
}

// maxRecords limits a partition. Each client can send at least two records, one before the clock starts.
func (t *trial) maxRecords() int {
	return max(t.MaxBytes/machine.RecordBound(store.KeySize+t.Size)/t.Partitions, 2*t.Clients)
}

// A clock times a measurement, and says when it is over without being read for each record.
type clock struct {
	begin       time.Time
	over        atomic.Bool
	disk, syncs int64
}

func newClock(d time.Duration) *clock {
	c := &clock{begin: time.Now()}
	time.AfterFunc(d, func() { c.over.Store(true) })
	return c
}

func (t *trial) start() *clock {
	if t.growth() {
		t.sample[setupTime] = float64(time.Since(t.begun))
	}
	runtime.GC()
	disk, syncs := machine.DiskWritten(t.Dir), store.Syncs(t.log)
	c := newClock(t.Time)
	c.disk, c.syncs = disk, syncs
	return c
}

func (t *trial) stop(c *clock, records int) {
	t.sample.setRate(records, time.Since(c.begin))
	if disk := float64(machine.DiskWritten(t.Dir) - c.disk); t.Synced && disk > 0 && !t.system.remote() {
		t.sample[diskPerRecord] = disk / float64(records)
		if syncs := store.Syncs(t.log) - c.syncs; syncs > 0 {
			t.sample[diskPerSync] = disk / float64(syncs)
		} else if t.Kind == kindCalls && t.Clients == 1 {
			t.sample[diskPerSync] = disk / float64(records)
		}
	}
	if t.growth() {
		t.sample.setUsage(t.Dir)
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
	t.sample[verified] += float64(check.Offset)
	return nil
}

// parallel runs work n times at once, and returns the first error.
func parallel(n int, work func(i int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = work(i) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

func sum(counts []int) (total int) {
	for _, n := range counts {
		total += n
	}
	return total
}
