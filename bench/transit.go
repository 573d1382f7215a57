package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
)

// Records are sent in bursts, on ticks that are due at fixed times: between them the sender sleeps, and a timer is good
// for no less than a millisecond.
const (
	pace    = 50_000 // records a second
	tick    = time.Millisecond
	perTick = int(pace * tick / time.Second)
)

// A link connects one sender to one concurrent reader.
type link struct {
	send  call
	close func() // nothing more is sent
	// tells t of all records that arrive; ends when they have, when ctx has ended or when t has an error
	receive func(ctx context.Context, t *transit) error
}

// A transit measures the latency of one shard's records, from when each is due until its reader has it. So a delay of
// earlier records counts too.
type transit struct {
	gen    *dataset.Generator
	shard  int
	burst  int // records in a tick
	warm   int // of the records, which come before the others and whose times do not count
	begin  time.Time
	sent   []atomic.Int64 // when each record was to be, since begin
	check  *dataset.Checker
	took   []time.Duration // of those that have arrived
	warmed chan struct{}   // closed when the first warm ones have
}

// newTransit returns the transit of one shard. The given number of shards share the pace.
func newTransit(g *dataset.Generator, shard, shards, warm, n int) *transit {
	return &transit{
		gen: g, shard: shard, burst: perTick / shards, warm: warm, begin: time.Now(), sent: make([]atomic.Int64, warm+n),
		check: dataset.NewChecker(g, shard, 1), took: make([]time.Duration, 0, warm+n), warmed: make(chan struct{}),
	}
}

// arrived notes that the reader got a record at the given time.
func (t *transit) arrived(now time.Time, key, value []byte, offset int64) error {
	if t.allArrived() {
		return fmt.Errorf("offset %d: there are more records than were sent", offset)
	}
	if err := t.check.Add(key, value, offset); err != nil {
		return err
	}
	t.took = append(t.took, now.Sub(t.begin)-time.Duration(t.sent[len(t.took)].Load()))
	if len(t.took) == t.warm {
		close(t.warmed)
	}
	return nil
}

// allArrived reports whether every record has arrived.
func (t *transit) allArrived() bool { return len(t.took) == len(t.sent) }

// run sends and receives. The clock runs from when the warm records have arrived to when the last one has.
func (t *transit) run(ctx context.Context, l link) (sample, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var received error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if received = l.receive(ctx, t); received != nil {
			cancel()
		}
	}()
	sent := t.send(ctx, l.send, 0, t.warm)
	if sent == nil {
		select {
		case <-t.warmed:
		case <-ended:
		}
	}
	c := harness.Start(harness.Counters{})
	if sent == nil {
		sent = t.send(ctx, l.send, t.warm, len(t.sent))
	}
	if sent != nil {
		cancel()
	}
	l.close()
	<-ended
	taken := sample{Sample: c.Stop(len(t.sent) - t.warm)}
	if err := errors.Join(received, sent); err != nil {
		return sample{}, err
	}
	if !t.allArrived() {
		return sample{}, fmt.Errorf("%d records of %d have arrived", len(t.took), len(t.sent))
	}
	taken.SetLatencies(t.took[t.warm:])
	return taken, nil
}

// send sends records at the pace.
func (t *transit) send(ctx context.Context, send call, from, to int) error {
	var key [dataset.KeySize]byte
	due := time.Now()
	for i := from; i < to; due = due.Add(tick) {
		at := due
		if d := time.Until(due); d > 0 {
			time.Sleep(d)
			at = time.Now() // that a timer is late is not the link's fault
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		for end := min(i+t.burst, to); i < end; i++ {
			t.gen.Key(&key, t.shard, i)
			value := t.gen.Value(t.shard, i)
			t.sent[i].Store(int64(at.Sub(t.begin)))
			offset, err := send(key[:], value)
			if err != nil {
				return err
			}
			if offset != int64(i) {
				return fmt.Errorf("got a receipt for offset %d, want %d", offset, i)
			}
		}
	}
	return nil
}

// runAll runs transits concurrently. The times are those of all their records.
func runAll(ctx context.Context, ts []*transit, to func(shard int) link) (sample, error) {
	samples := make([]sample, len(ts))
	err := harness.Parallel(len(ts), func(shard int) (err error) {
		samples[shard], err = ts[shard].run(ctx, to(shard))
		return err
	})
	if err != nil {
		return sample{}, err
	}
	all := slices.MaxFunc(samples, func(a, b sample) int { // the slowest ends the run
		return cmp.Compare(a.Sample[harness.Seconds], b.Sample[harness.Seconds])
	})
	var took []time.Duration
	for _, t := range ts {
		took = append(took, t.took[t.warm:]...)
	}
	all.SetRate(len(took), time.Duration(all.Sample[harness.Seconds]*float64(time.Second)))
	all.SetLatencies(took)
	return all, nil
}
