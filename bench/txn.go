package main

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/stream"
)

// TXN: one producer commits one transaction after the other. Every shard is a partition, and the records go to them in
// turn.

func transact(_ context.Context, e *env, w *workload) (*job, error) {
	t := &txnWork{e: e, w: w, gen: dataset.NewGenerator(100)}
	return &job{
		sides: []side{
			{runnelLabel, t.runnel},
			{
				"encode + CRC32C + write + " + machine.SyncName +
					" of a batch for each partition, all at once, then of a decision",
				t.limit,
			},
			{"two appends of 4 KiB, each with " + machine.SyncName + ", one after the other", t.blocks},
		},
		close: noClose,
	}, nil
}

type txnWork struct {
	e   *env
	w   *workload
	gen *dataset.Generator
}

// perShard is how many records a shard has.
func (t *txnWork) perShard() int { return t.w.perShard(t.e) * t.w.PerStep }

// locate says which shard, and which number there, record k of transaction i has.
func (t *txnWork) locate(i, k int) (shard, number int) {
	n := i*t.w.PerStep + k
	return n % t.w.shards, n / t.w.shards
}

// run runs all transactions in sequence and times each.
func (t *txnWork) run(transaction func(i int) error) (sample, error) {
	n := t.w.records(t.e)
	took := make([]time.Duration, n)
	c := harness.Start(t.e.counters)
	last := time.Now()
	for i := range took {
		if err := transaction(i); err != nil {
			return sample{}, err
		}
		now := time.Now()
		took[i], last = now.Sub(last), now
	}
	taken := sample{Sample: c.Stop(n)}
	taken.SetLatencies(took)
	return taken, nil
}

func (t *txnWork) runnel(ctx context.Context) (_ sample, err error) {
	s, err := t.e.start(ctx, t.w.shards)
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	producer, err := s.client.NewProducer(ctx, stream.ProducerConfig{
		TransactionalID: topic, Partitioner: stream.ManualPartitioner(),
	})
	if err != nil {
		return sample{}, err
	}
	told := newReceiptLog(t.w.shards, t.perShard())
	promise := told.promise
	var key [dataset.KeySize]byte
	r := stream.Record{Topic: topic, Key: key[:]}
	taken, err := t.run(func(i int) error {
		tx, err := producer.Begin(ctx)
		if err != nil {
			return err
		}
		for k := range t.w.PerStep {
			shard, number := t.locate(i, k)
			t.gen.Key(&key, shard, number)
			r.Partition, r.Value = int32(shard), t.gen.Value(shard, number)
			tx.Produce(ctx, &r, promise)
		}
		return tx.Commit(ctx)
	})
	if err = errors.Join(err, producer.Close(ctx), told.err); err != nil {
		return sample{}, err
	}
	read := 0
	for shard := range t.w.shards {
		check := dataset.NewChecker(t.gen, shard, 1)
		check.Markers, check.Receipts = true, told.offsets[shard:shard+1]
		n, err := s.readCommitted(ctx, tpOf(topic, shard), check, t.perShard())
		if err != nil {
			return sample{}, err
		}
		read += n
	}
	taken.read = read / t.w.PerStep
	return taken, nil
}

// receiptLog collects what the callbacks of one producer report.
type receiptLog struct {
	offsets [][]int64 // of the records of each partition, in their order
	err     error     // the first
}

func newReceiptLog(partitions, n int) *receiptLog {
	t := &receiptLog{offsets: make([][]int64, partitions)}
	for p := range t.offsets {
		t.offsets[p] = make([]int64, 0, n)
	}
	return t
}

func (t *receiptLog) promise(r stream.Receipt, err error) {
	switch {
	case err == nil:
		t.offsets[r.Partition] = append(t.offsets[r.Partition], r.Offset)
	case t.err == nil:
		t.err = err
	}
}

// blocks is what the disk does without a log.
func (t *txnWork) blocks(context.Context) (sample, error) {
	return t.e.syncedBlocks(t.w.records(t.e), 2)
}
