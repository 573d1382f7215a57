package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
)

// PROCESS: a group of one member copies every record of one topic to the same partition of another. One side uses
// Process (exactly once), the other the loop that a program would write without it (at least once). Both commit once
// per poll.

// copies is the topic that they write to, and the group.
const copies = "copies"

func processCopies(_ context.Context, e *env, w *workload) (*job, error) {
	p := &processWork{e: e, w: w, gen: dataset.NewGenerator(w.Size)}
	loop := func(acks stream.Acks) func(context.Context) (sample, error) {
		return func(ctx context.Context) (sample, error) {
			return p.runCopy(ctx, func(ctx context.Context, s *session, told *receiptLog) (sample, error) {
				return p.atLeastOnce(ctx, s, told, acks)
			})
		}
	}
	return &job{
		sides: []side{
			{runnelLabel, func(ctx context.Context) (sample, error) { return p.runCopy(ctx, p.exactlyOnce) }},
			{"Runnel, at least once, whatever happens: Poll, Produce (synced), Flush, Commit", loop(stream.AcksSynced)},
			{"Runnel, at least once unless the power fails: Poll, Produce (written), Flush, Commit", loop(stream.AcksWritten)},
		},
		close: noClose,
	}, nil
}

type processWork struct {
	e   *env
	w   *workload
	gen *dataset.Generator
}

// runCopy fills a topic, has it copied, and checks the copies and the group's committed offsets.
func (p *processWork) runCopy(
	ctx context.Context, work func(context.Context, *session, *receiptLog) (sample, error),
) (_ sample, err error) {
	s, err := p.e.start(ctx, p.w.shards)
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if err := s.client.Admin().CreateTopic(ctx, copies, stream.TopicConfig{Partitions: p.w.shards}); err != nil {
		return sample{}, err
	}
	n := p.w.perShard(p.e)
	for shard := range p.w.shards {
		if err := fill(ctx, s.client, p.gen, shard, n); err != nil {
			return sample{}, err
		}
	}
	told := newReceiptLog(p.w.shards, n)
	taken, err := work(ctx, s, told)
	if err = errors.Join(err, told.err); err != nil {
		return sample{}, err
	}
	infos, err := s.client.Admin().Groups(ctx, copies)
	if err != nil {
		return sample{}, err
	}
	for shard := range p.w.shards {
		check := dataset.NewChecker(p.gen, shard, 1)
		check.Markers, check.Receipts = true, told.offsets[shard:shard+1]
		read, err := s.readCommitted(ctx, tpOf(copies, shard), check, n)
		if err != nil {
			return sample{}, err
		}
		taken.read += read
		if at := infos[0].Offsets[tpOf(topic, shard)].Offset; at != int64(n) {
			return sample{}, fmt.Errorf("partition %d: the group has committed offset %d where %d records were copied",
				shard, at, n)
		}
	}
	return taken, nil
}

func (p *processWork) consumer() stream.ConsumerConfig {
	return stream.ConsumerConfig{
		Group: copies, Topics: []string{topic}, Reset: stream.ResetEarliest, ManualCommit: true, MaxWait: stallTimeout,
	}
}

// endCounter counts partitions of which the last record has come.
type endCounter struct {
	last int64 // offset of the last record of each
	came map[int32]bool
}

func (p *processWork) ends() *endCounter {
	return &endCounter{int64(p.w.perShard(p.e)) - 1, map[int32]bool{}}
}

func (e *endCounter) observe(rs []stream.Record) {
	for i := range rs {
		if rs[i].Offset >= e.last {
			e.came[rs[i].Partition] = true
		}
	}
}

// errCopied ends Process.
var errCopied = errors.New("all is copied")

// exactlyOnce ends when Process delivers the extra record sent after the last one: the last one is committed by then.
func (p *processWork) exactlyOnce(ctx context.Context, s *session, told *receiptLog) (taken sample, err error) {
	extra, err := s.client.NewProducer(ctx, stream.ProducerConfig{
		Acks: stream.AcksWritten, Partitioner: stream.ManualPartitioner(),
	})
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, extra.Close(ctx)) }()
	e, promise := p.ends(), told.promise
	c := harness.Start(p.e.counters)
	err = s.client.Process(ctx, stream.ProcessConfig{
		Producer:   stream.ProducerConfig{TransactionalID: copies, Partitioner: stream.ManualPartitioner()},
		Consumer:   p.consumer(),
		MaxRecords: pollSize,
	}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		if rs[0].Offset > e.last {
			taken = sample{Sample: c.Stop(p.w.records(p.e))}
			return errCopied
		}
		send(ctx, tx, rs, promise)
		e.observe(rs)
		if len(e.came) < p.w.shards {
			return nil
		}
		_, err := extra.ProduceSync(ctx, &stream.Record{Topic: topic})
		return err
	})
	if !errors.Is(err, errCopied) {
		return sample{}, fmt.Errorf("the loop has ended: %w", err)
	}
	return taken, nil
}

// send sends copies of records.
func send(ctx context.Context, to stream.Sender, rs []stream.Record, promise func(stream.Receipt, error)) {
	for i := range rs {
		r := stream.Record{Topic: copies, Partition: rs[i].Partition, Key: rs[i].Key, Value: rs[i].Value}
		to.Produce(ctx, &r, promise)
	}
}

func (p *processWork) atLeastOnce(
	ctx context.Context, s *session, told *receiptLog, acks stream.Acks,
) (_ sample, err error) {
	e, promise := p.ends(), told.promise
	c := harness.Start(p.e.counters)
	producer, err := s.client.NewProducer(ctx, stream.ProducerConfig{Acks: acks, Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, producer.Close(ctx)) }()
	consumer, err := s.client.NewConsumer(ctx, p.consumer())
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, consumer.Close(ctx)) }()
	for len(e.came) < p.w.shards {
		rs, err := consumer.Poll(ctx, pollSize)
		if err == nil && len(rs) == 0 {
			err = fmt.Errorf("no records for %v", stallTimeout)
		}
		if err != nil {
			return sample{}, err
		}
		send(ctx, producer, rs, promise)
		e.observe(rs)
		if err := producer.Flush(ctx); err != nil {
			return sample{}, err
		}
		if told.err != nil { // the callbacks have run
			return sample{}, told.err
		}
		if err := consumer.Commit(ctx); err != nil {
			return sample{}, err
		}
	}
	return sample{Sample: c.Stop(p.w.records(p.e))}, nil
}
