package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/stream"
)

// P1 to P3: every shard is a producer with a partition of its own.

func produceAsync(_ context.Context, e *env, w *workload) (*job, error) {
	p := &asyncWork{e: e, w: w, gen: dataset.NewGenerator(w.Size)}
	return &job{
		sides: []side{
			{runnelLabel, p.runnel}, {
				"encode + CRC32C of 16 KiB batches, behind a call, a lock and a callback a record", p.limit,
			},
		},
		close: noClose,
	}, nil
}

type asyncWork struct {
	e   *env
	w   *workload
	gen *dataset.Generator
}

// receiptCounter counts the receipts of one producer. They arrive one at a time, before its Flush returns.
type receiptCounter struct {
	next int64 // the offset that comes next
	err  error // the first that was wrong
}

func (p *receiptCounter) add(offset int64, err error) {
	if err == nil && offset != p.next {
		err = fmt.Errorf("got a receipt for offset %d, want %d", offset, p.next)
	}
	if err != nil && p.err == nil {
		p.err = err
	}
	p.next++
}

func (p *receiptCounter) promise(r stream.Receipt, err error) { p.add(r.Offset, err) }

// check verifies that n callbacks have run without error.
func (p *receiptCounter) check(n int) error {
	if p.err == nil && p.next != int64(n) {
		return fmt.Errorf("%d receipts for %d records", p.next, n)
	}
	return p.err
}

func (p *asyncWork) runnel(ctx context.Context) (_ sample, err error) {
	s, err := p.e.start(ctx, p.w.shards)
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	return p.produce(ctx, s)
}

// produce runs the clock for all producers, and reads everything back.
func (p *asyncWork) produce(ctx context.Context, s *session) (sample, error) {
	n := p.w.perShard(p.e)
	producers := make([]stream.Producer, p.w.shards)
	for shard := range producers {
		var err error
		producers[shard], err = s.client.NewProducer(ctx, stream.ProducerConfig{
			Acks: p.w.acks(), Partitioner: stream.ManualPartitioner(),
		})
		if err != nil {
			return sample{}, err
		}
	}
	c := harness.Start(p.e.counters)
	err := harness.Parallel(p.w.shards, func(shard int) error { return sendAsync(ctx, producers[shard], p.gen, shard, n) })
	taken := sample{Sample: c.Stop(n * p.w.shards)}
	for _, producer := range producers {
		err = errors.Join(err, producer.Close(ctx))
	}
	if err != nil {
		return sample{}, err
	}
	for shard := range p.w.shards {
		read, err := s.readBack(ctx, shard, false, dataset.NewChecker(p.gen, shard, 1), n)
		if err != nil {
			return sample{}, err
		}
		taken.read += read
	}
	return taken, nil
}

// sendAsync sends the first n records of a shard to the partition of the same number, and waits for their callbacks.
func sendAsync(ctx context.Context, p stream.Producer, g *dataset.Generator, shard, n int) error {
	var kept receiptCounter
	promise := kept.promise
	var key [dataset.KeySize]byte
	r := stream.Record{Topic: topic, Partition: int32(shard), Key: key[:]}
	for i := range n {
		g.Key(&key, shard, i)
		r.Value = g.Value(shard, i)
		p.Produce(ctx, &r, promise)
	}
	if err := p.Flush(ctx); err != nil {
		return err
	}
	return kept.check(n)
}

// limit does the same with a machine.Log for each producer.
func (p *asyncWork) limit(context.Context) (_ sample, err error) {
	dir, remove, err := p.e.scratch()
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	n := p.w.perShard(p.e)
	logs := make([]*machine.Log, p.w.shards)
	for shard := range logs {
		size := dataset.KeySize + p.gen.Size
		s, err := machine.NewSpace(filepath.Join(dir, fmt.Sprint(shard)),
			machine.LogSize(n, size, machine.BatchTarget/machine.RecordBound(size)))
		if err != nil {
			return sample{}, err
		}
		defer func() { err = errors.Join(err, s.Close()) }()
		logs[shard] = machine.NewLog(s)
	}
	c := harness.Start(p.e.counters)
	err = harness.Parallel(p.w.shards, func(shard int) error { return appendAsync(logs[shard], p.gen, shard, n) })
	taken := sample{Sample: c.Stop(n * p.w.shards)}
	taken.how = logs[0].Space.How
	if err != nil {
		return sample{}, err
	}
	for shard, l := range logs {
		check := dataset.NewChecker(p.gen, shard, 1)
		if err := machine.CheckLog(l.Published(), check); err != nil {
			return sample{}, err
		}
		if err := check.Done(n); err != nil {
			return sample{}, err
		}
		taken.read += n
	}
	return taken, nil
}

// appendAsync is sendAsync for the limit.
func appendAsync(a machine.Appender, g *dataset.Generator, shard, n int) error {
	var kept receiptCounter
	promise := kept.add
	var key [dataset.KeySize]byte
	for i := range n {
		g.Key(&key, shard, i)
		if err := a.Append(key[:], g.Value(shard, i), promise); err != nil {
			return err
		}
	}
	a.Flush()
	return kept.check(n)
}
