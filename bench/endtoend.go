package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/stream"
)

// P9: callers of ProduceSync at a steady pace, one for each partition, and for each a member of a group that waits for
// its records in PollInto.

func endToEnd(_ context.Context, e *env, w *workload) (*job, error) {
	t := &endToEndWork{e: e, w: w, gen: dataset.NewGenerator(w.Size)}
	return &job{
		sides: []side{
			{runnelLabel, t.runnel},
			{"a Go channel of keys and references to values for each partition, whose sender yields to the reader", t.channel},
			{
				"batches of one record in a mapped log, a channel that wakes the reader, and a sender that yields, for each partition", t.mapped,
			},
		},
		close: noClose,
	}, nil
}

type endToEndWork struct {
	e   *env
	w   *workload
	gen *dataset.Generator
}

func (w *endToEndWork) transits() []*transit {
	ts := make([]*transit, w.w.shards)
	for shard := range ts {
		ts[shard] = newTransit(w.gen, shard, w.w.shards, w.w.extra(w.e), w.w.perShard(w.e))
	}
	return ts
}

func (w *endToEndWork) runnel(ctx context.Context) (_ sample, err error) {
	s, err := w.e.start(ctx, w.w.shards)
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	producer, err := s.client.NewProducer(ctx, stream.ProducerConfig{Acks: w.w.acks(), Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return sample{}, err
	}
	members, leave, err := w.members(ctx, s)
	defer func() { err = errors.Join(err, leave()) }()
	if err != nil {
		return sample{}, err
	}
	taken, err := runAll(ctx, w.transits(), func(shard int) link {
		r := &stream.Record{Topic: topic, Partition: int32(shard)}
		return link{
			send: func(key, value []byte) (int64, error) {
				r.Key, r.Value = key, value
				receipt, err := producer.ProduceSync(ctx, r)
				return receipt.Offset, err
			},
			close:   func() {},
			receive: func(ctx context.Context, t *transit) error { return receive(ctx, members[shard], t) },
		}
	})
	if err = errors.Join(err, producer.Close(ctx)); err != nil {
		return sample{}, err
	}
	for shard := range w.w.shards {
		n, err := s.readBack(ctx, shard, false, dataset.NewChecker(w.gen, shard, 1), w.w.written(w.e)/w.w.shards)
		if err != nil {
			return sample{}, err
		}
		taken.read += n
	}
	return taken, nil
}

// members returns the members of a group, by the partition that each of them has.
func (w *endToEndWork) members(ctx context.Context, s *session) (of []stream.Consumer, leave func() error, err error) {
	all := make([]stream.Consumer, 0, w.w.shards)
	leave = func() (err error) {
		for _, c := range all {
			err = errors.Join(err, c.Close(ctx))
		}
		return err
	}
	for range w.w.shards {
		c, err := s.client.NewConsumer(ctx, stream.ConsumerConfig{
			Group: "group", Topics: []string{topic}, Reset: stream.ResetEarliest, MaxWait: stallTimeout,
		})
		if err != nil {
			return nil, leave, err
		}
		all = append(all, c)
	}
	of = make([]stream.Consumer, w.w.shards)
	for begin := time.Now(); slices.Contains(of, nil); {
		if time.Since(begin) > stallTimeout {
			return nil, leave, errors.New("the members of the group did not get one partition each")
		}
		clear(of)
		for _, c := range all {
			soon, cancel := context.WithTimeout(ctx, time.Millisecond) // to take part in rebalances
			_, err := c.PollInto(soon, make([]stream.Record, 1))
			cancel()
			if err != nil && !errors.Is(err, context.DeadlineExceeded) {
				return nil, leave, err
			}
			if tps := c.Assignment(); len(tps) == 1 {
				of[tps[0].Partition] = c
			}
		}
	}
	return of, leave, nil
}

// receive polls until all records have arrived.
func receive(ctx context.Context, consumer poller, t *transit) error {
	dst := make([]stream.Record, pollSize)
	for !t.allArrived() {
		n, err := consumer.PollInto(ctx, dst)
		now := time.Now()
		if err != nil {
			return err
		}
		if n == 0 {
			return fmt.Errorf("no records for %v after %d of %d records", stallTimeout, len(t.took), len(t.sent))
		}
		for i := range dst[:n] {
			if err := t.arrived(now, dst[i].Key, dst[i].Value, dst[i].Offset); err != nil {
				return err
			}
		}
	}
	return nil
}

// channel has room for all records, so that the sender never waits.
func (w *endToEndWork) channel(ctx context.Context) (sample, error) {
	type message struct {
		key    [dataset.KeySize]byte
		value  []byte
		offset int64
	}
	n := w.w.written(w.e)
	taken, err := runAll(ctx, w.transits(), func(int) link {
		ch := make(chan message, n)
		next := int64(0)
		return link{
			send: func(key, value []byte) (int64, error) {
				m := message{value: value, offset: next}
				copy(m.key[:], key)
				ch <- m
				runtime.Gosched()
				next++
				return m.offset, nil
			},
			close: func() { close(ch) },
			receive: func(_ context.Context, t *transit) error {
				for m := range ch {
					if err := t.arrived(time.Now(), m.key[:], m.value, m.offset); err != nil {
						return err
					}
				}
				return nil
			},
		}
	})
	taken.read = n
	return taken, err
}

// mapped does the minimum that a log must do here: it is the log of P4's limit, with a reader that decodes in place.
func (w *endToEndWork) mapped(ctx context.Context) (_ sample, err error) {
	dir, remove, err := w.e.scratch()
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	n := w.w.written(w.e) / w.w.shards
	logs := make([]*machine.Log, w.w.shards)
	for shard := range logs {
		s, err := machine.NewSpace(filepath.Join(dir, fmt.Sprint("limit-", shard)),
			machine.LogSize(n, dataset.KeySize+w.gen.Size, 1))
		if err != nil {
			return sample{}, err
		}
		defer s.Close()
		logs[shard] = machine.NewLog(s)
	}
	taken, err := runAll(ctx, w.transits(), func(shard int) link {
		l, wake := logs[shard], make(chan struct{}, 1)
		return link{
			send: func(key, value []byte) (int64, error) {
				offset, err := l.AppendOne(key, value)
				select {
				case wake <- struct{}{}:
				default:
				}
				runtime.Gosched()
				return offset, err
			},
			close:   func() { close(wake) },
			receive: func(_ context.Context, t *transit) error { return follow(l, wake, t) },
		}
	})
	if err != nil {
		return sample{}, err
	}
	taken.how = logs[0].Space.How
	for shard, l := range logs {
		check := dataset.NewChecker(w.gen, shard, 1)
		if err := errors.Join(machine.CheckLog(l.Published(), check), check.Done(n)); err != nil {
			return sample{}, err
		}
		taken.read += n
	}
	return taken, nil
}

// follow reads a log as it grows, until the wake-ups end.
func follow(l *machine.Log, wake <-chan struct{}, t *transit) error {
	var rs []stream.Record
	at := 0
	for range wake {
		for log := l.Published(); at < len(log); {
			b := machine.NextBatch(log[at:])
			if b == nil {
				return fmt.Errorf("there is no batch at %d of %d bytes", at, len(log))
			}
			rs = machine.Decode(b, topic, 0, rs)
			now := time.Now()
			for i := range rs {
				if err := t.arrived(now, rs[i].Key, rs[i].Value, rs[i].Offset); err != nil {
					return err
				}
			}
			at += len(b)
		}
	}
	return nil
}
