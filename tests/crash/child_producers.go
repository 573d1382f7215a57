package crash

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/stream"
)

// childProducers produces in every way at once, and reports each acknowledgement.
type childProducers struct {
	*child
	tps       []stream.TopicPartition // lines and ids name a partition by its index here
	numbers   map[string][]int64      // records sent in this round, by worker and partition
	leaveOpen bool                    // producers stay open until the engine closes or the child is killed
}

func newChildProducers(c *child, tps []stream.TopicPartition) *childProducers {
	p := &childProducers{child: c, tps: tps, numbers: map[string][]int64{}}
	for _, worker := range []string{"written", "synced", "all", "async"} {
		p.numbers[worker] = make([]int64, len(tps))
	}
	return p
}

// A childWorker is one goroutine of a child. count scales its work.
type childWorker func(ctx context.Context, r *rand.Rand, count int) error

// runWorkers runs the producers and the other workers concurrently, and waits for all of them.
func (c *childProducers) runWorkers(ctx context.Context, r *rand.Rand, count int, others ...childWorker) error {
	workers := append([]childWorker{
		func(ctx context.Context, r *rand.Rand, n int) error {
			return c.sendSingly(ctx, r, n, "written", stream.AcksWritten)
		},
		func(ctx context.Context, r *rand.Rand, n int) error {
			return c.sendSingly(ctx, r, n, "synced", stream.AcksSynced)
		},
		c.all,
		c.async,
		func(ctx context.Context, r *rand.Rand, n int) error {
			return c.named(ctx, r, n, producerNames[0], stream.AcksWritten)
		},
		func(ctx context.Context, r *rand.Rand, n int) error {
			return c.named(ctx, r, n, producerNames[1], stream.AcksSynced)
		},
	}, others...)
	errs := make([]error, len(workers))
	var wg sync.WaitGroup
	for i, work := range workers {
		r := random(r.Uint64(), uint64(i))
		wg.Go(func() { errs[i] = work(ctx, r, count) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// nextRecord returns a worker's next record, for a random partition.
func (c *childProducers) nextRecord(r *rand.Rand, worker string, acks stream.Acks) *stream.Record {
	i := int32(r.IntN(len(c.tps)))
	c.numbers[worker][i]++
	return c.recordFor(recordID{worker, c.round, c.numbers[worker][i], i}, acks)
}

func (c *childProducers) recordFor(id recordID, acks stream.Acks) *stream.Record {
	tp := c.tps[id.partition]
	return &stream.Record{Topic: tp.Topic, Partition: tp.Partition, Key: []byte(id.worker), Value: id.value(), Acks: acks}
}

// mostlyWritten rarely picks AcksSynced, because one synced record makes the others durable too.
func mostlyWritten(r *rand.Rand) stream.Acks {
	if chance(r, 0.05) {
		return stream.AcksSynced
	}
	return stream.AcksWritten
}

func (c *childProducers) acked(r *stream.Record, rc stream.Receipt) error {
	if rc.Topic != r.Topic || rc.Partition != r.Partition || rc.Duplicate || rc.Offset < 0 {
		return fmt.Errorf("A5/C1: a record for %s %d got the receipt %+v", r.Topic, r.Partition, rc)
	}
	level := "written"
	if r.Acks == stream.AcksSynced {
		level = "synced"
	}
	i := slices.Index(c.tps, stream.TopicPartition{Topic: rc.Topic, Partition: rc.Partition})
	c.line("record %d %d %x %d %s", i, rc.Offset, hashRecord(r.Key, r.Value), rc.LeaderEpoch, level)
	return nil
}

// withProducer runs work with a producer.
func (c *childProducers) withProducer(ctx context.Context, name string, work func(p stream.Producer) error) error {
	p, err := c.eng.NewProducer(ctx, stream.ProducerConfig{Name: name, Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return fmt.Errorf("C1: producer %q: %w", name, err)
	}
	if c.leaveOpen {
		return work(p)
	}
	return errors.Join(work(p), p.Close(ctx))
}

// sendSingly sends one record at a time.
func (c *childProducers) sendSingly(ctx context.Context, r *rand.Rand, count int, worker string, acks stream.Acks) error {
	return c.withProducer(ctx, "", func(p stream.Producer) error {
		for range count {
			rec := c.nextRecord(r, worker, acks)
			rc, err := p.ProduceSync(ctx, rec)
			if err != nil {
				return fmt.Errorf("A1/A2: %s: %w", worker, err)
			}
			if err := c.acked(rec, rc); err != nil {
				return err
			}
		}
		return nil
	})
}

// all sends records with ProduceAll.
func (c *childProducers) all(ctx context.Context, r *rand.Rand, count int) error {
	return c.withProducer(ctx, "", func(p stream.Producer) error {
		var out []stream.Result
		for sent := 0; sent < count; {
			var rs []stream.Record
			for range between(r, 1, 20) {
				rs = append(rs, *c.nextRecord(r, "all", mostlyWritten(r)))
			}
			var err error
			if out, err = p.ProduceAll(ctx, rs, out); err != nil {
				return fmt.Errorf("A1/A2: produce all: %w", err)
			}
			for i := range rs {
				if err := c.acked(&rs[i], out[i].Receipt); err != nil {
					return err
				}
			}
			sent += len(rs)
		}
		return nil
	})
}

// async sends without waiting and reports from the callbacks.
func (c *childProducers) async(ctx context.Context, r *rand.Rand, count int) error {
	return c.withProducer(ctx, "", func(p stream.Producer) error {
		var mu sync.Mutex
		var bad error
		for i := range count {
			rec := c.nextRecord(r, "async", mostlyWritten(r))
			p.Produce(ctx, rec, func(rc stream.Receipt, err error) {
				if err == nil {
					err = c.acked(rec, rc)
				}
				mu.Lock()
				defer mu.Unlock()
				bad = errors.Join(bad, err)
			})
			if i%asyncFlushEvery == asyncFlushEvery-1 || i == count-1 {
				err := p.Flush(ctx)
				mu.Lock()
				err = errors.Join(err, bad)
				mu.Unlock()
				if err != nil {
					return fmt.Errorf("A1/A2: async: %w", err)
				}
			}
		}
		return nil
	})
}

// named resends its last record in each partition, expecting a duplicate, and continues from there. (C1)
func (c *childProducers) named(ctx context.Context, r *rand.Rand, count int, name string, acks stream.Acks) error {
	return c.withProducer(ctx, name, func(p stream.Producer) error {
		send := func(i int32, sequence int64) (*stream.Record, stream.Receipt, error) {
			rec := c.recordFor(recordID{name, 0, sequence, i}, acks)
			rec.Sequence = sequence
			rc, err := p.ProduceSync(ctx, rec)
			if err != nil {
				err = fmt.Errorf("C1: %s: sequence %d of partition %d: %w", name, sequence, i, err)
			}
			return rec, rc, err
		}
		last := make([]int64, len(c.tps))
		for i := range int32(len(c.tps)) {
			var err error
			if last[i], err = p.LastSequence(ctx, c.tps[i]); err != nil {
				return fmt.Errorf("C1: last sequence: %w", err)
			}
			if last[i] == 0 {
				continue
			}
			if _, rc, err := send(i, last[i]); err != nil || !rc.Duplicate {
				return fmt.Errorf("C1: sequence %d of %s, sent again, got the receipt %+v, error %v", last[i], name, rc, err)
			}
		}
		for range count {
			i := int32(r.IntN(len(c.tps)))
			last[i]++
			rec, rc, err := send(i, last[i])
			if err == nil {
				err = c.acked(rec, rc)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// asyncFlushEvery is how many records the child gives to an asynchronous producer between two flushes.
const asyncFlushEvery = 20

// A recordID identifies a record by worker, round, number and partition. The value starts with the id and is derived
// from it, so any reader can verify it. A named worker continues across rounds: its round is 0, and its number is the
// sequence in the partition.
type recordID struct {
	worker    string
	round     int
	number    int64
	partition int32
}

func (id recordID) String() string {
	return fmt.Sprintf("%s/%d/%d/%d", id.worker, id.round, id.number, id.partition)
}

// value returns the id, a zero byte, and random bytes whose length depends on the id.
func (id recordID) value() []byte {
	h := fnv.New64a()
	io.WriteString(h, id.String())
	r := random(h.Sum64(), 4)
	n := r.IntN(200)
	if chance(r, 0.05) {
		n = r.IntN(20_000)
	}
	return append(append([]byte(id.String()), 0), fill(r, n)...)
}

// parseRecordID parses a value's id and verifies the rest against it.
func parseRecordID(value []byte) (id recordID, err error) {
	text, _, ok := bytes.Cut(value, []byte{0})
	f := strings.Split(string(text), "/")
	if !ok || len(f) != 4 {
		return id, fmt.Errorf("A4: no id in a value of %d bytes, %.40q", len(value), value)
	}
	round, err1 := strconv.Atoi(f[1])
	number, err2 := strconv.ParseInt(f[2], 10, 64)
	part, err3 := strconv.ParseInt(f[3], 10, 32)
	if err := errors.Join(err1, err2, err3); err != nil {
		return id, fmt.Errorf("A4: id %q: %w", text, err)
	}
	id = recordID{f[0], round, number, int32(part)}
	if !bytes.Equal(id.value(), value) {
		return id, fmt.Errorf("A4: the value of %v is not what was sent", id)
	}
	return id, nil
}

// hashRecord returns the hash that the child reports and the parent compares.
func hashRecord(key, value []byte) uint64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d:", len(key))
	h.Write(key)
	h.Write(value)
	return h.Sum64()
}
