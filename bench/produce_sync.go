package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/stream"
)

// P4 and P5: every shard is a caller that waits for each of its records; all share one producer and one partition.

type syncWork struct {
	e   *env
	w   *workload
	gen *dataset.Generator
}

// produceSync is P4. A call is so short that reading the clock would be a good part of it: the clock is read for single
// calls in a second part.
func produceSync(_ context.Context, e *env, w *workload) (*job, error) {
	p := &syncWork{e: e, w: w, gen: dataset.NewGenerator(w.Size)}
	return &job{
		sides: []side{
			{runnelLabel, p.runnel}, {"encode + clock + CRC32C + store + publish of a batch of one record", p.limitWritten},
		},
		close: noClose,
	}, nil
}

// produceSynced is P5.
func produceSynced(_ context.Context, e *env, w *workload) (*job, error) {
	p := &syncWork{e: e, w: w, gen: dataset.NewGenerator(w.Size)}
	return &job{
		sides: []side{
			{runnelLabel, p.runnel},
			{"group commit: one write of what waits + " + machine.SyncName, p.limitSynced},
		},
		close: noClose,
	}, nil
}

// run has the callers send the timed records and the extra ones. If single calls are timed separately, the extra
// records are used for that.
func (p *syncWork) run(c *callers) (sample, error) {
	n, extra := p.w.perShard(p.e), p.w.extra(p.e)
	taken, err := c.run(n, extra == 0)
	if err != nil || extra == 0 {
		return taken, err
	}
	single, err := c.run(extra, true)
	for _, m := range []harness.Metric{harness.P50, harness.P99, harness.P999, harness.Slowest} {
		if value, ok := single.Sample[m]; ok {
			taken.Sample[m] = value
		}
	}
	return taken, err
}

// perShard is how many records a shard has in all.
func (p *syncWork) perShard() int { return p.w.perShard(p.e) + p.w.extra(p.e) }

func (p *syncWork) runnel(ctx context.Context) (_ sample, err error) {
	s, err := p.e.start(ctx, 1)
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	producer, err := s.client.NewProducer(ctx, stream.ProducerConfig{Acks: p.w.acks()})
	if err != nil {
		return sample{}, err
	}
	calls := make([]call, p.w.shards)
	for shard := range calls {
		r := &stream.Record{Topic: topic}
		calls[shard] = func(key, value []byte) (int64, error) {
			r.Key, r.Value = key, value
			receipt, err := producer.ProduceSync(ctx, r)
			return receipt.Offset, err
		}
	}
	c := p.e.newCallers(p.gen, calls, p.perShard())
	taken, err := p.run(c)
	if err = errors.Join(err, producer.Close(ctx)); err != nil {
		return sample{}, err
	}
	taken.read, err = s.readBack(ctx, 0, false, c.checker(), p.perShard())
	return taken, err
}

// limitWritten stores into a mapped file.
func (p *syncWork) limitWritten(context.Context) (_ sample, err error) {
	dir, remove, err := p.e.scratch()
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	s, err := machine.NewSpace(filepath.Join(dir, "limit"),
		machine.LogSize(p.perShard(), dataset.KeySize+p.gen.Size, 1))
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	l := machine.NewLog(s)
	var a machine.Appender = l
	c := p.e.newCallers(p.gen, []call{a.AppendOne}, p.perShard())
	taken, err := p.run(c)
	if err != nil {
		return sample{}, err
	}
	taken.how = s.How
	taken.read, err = p.check(c, l.Published())
	return taken, err
}

// limitSynced writes to a file that has been reserved as the log reserves its own.
func (p *syncWork) limitSynced(context.Context) (_ sample, err error) {
	dir, remove, err := p.e.scratch()
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	f, how, err := machine.OpenReserved(filepath.Join(dir, "limit"),
		machine.LogSize(p.perShard()*p.w.shards, dataset.KeySize+p.gen.Size, 1))
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	l := &machine.CommitLog{File: f}
	calls := make([]call, p.w.shards)
	for shard := range calls {
		calls[shard] = l.AppendOne
	}
	c := p.e.newCallers(p.gen, calls, p.perShard())
	taken, err := p.run(c)
	if err != nil {
		return sample{}, err
	}
	written, err := os.ReadFile(f.Name())
	if err != nil {
		return sample{}, err
	}
	taken.how = how
	taken.read, err = p.check(c, written)
	return taken, err
}

// check compares a limit's log with the callers' records and receipts.
func (p *syncWork) check(c *callers, log []byte) (int, error) {
	check := c.checker()
	if err := machine.CheckLog(log, check); err != nil {
		return 0, err
	}
	return p.perShard() * p.w.shards, check.Done(p.perShard())
}
