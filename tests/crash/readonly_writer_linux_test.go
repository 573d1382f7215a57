package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// besideFor is how long read-only engines look at a writer.
func besideFor() time.Duration { return time.Duration(kit.Rounds(3, 3)) * time.Second }

// besideTopics are the topics that the writer keeps changing. All roll often, and each is expired, compacted, trimmed
// by DeleteRecords, or deleted and recreated.
var besideTopics = map[string]stream.TopicConfig{
	"kept": {Partitions: 2, SegmentBytes: 2 << 10},
	"aged": {Partitions: 2, SegmentBytes: 2 << 10, RetentionBytes: 6 << 10},
	"compacted": {
		Partitions: 2, SegmentBytes: 2 << 10, Cleanup: stream.CleanupCompact,
		Config: map[string]string{"min.cleanable.dirty.ratio": "0.1"},
	},
	"passing": {Partitions: 2, SegmentBytes: 2 << 10},
}

// Read-only engines work next to a writer that rolls, expires, compacts, deletes records, and deletes and recreates
// topics. Owned and borrowed records match their offsets, come in order, and belong to one incarnation of their topic.
// Missing data is ErrOffsetOutOfRange or ErrUnknownTopic. A file that is renamed, removed or swapped, even for one of
// the same size, causes no storage error, no report of corruption and no crash. (F5, B1)
func TestReadOnlyBesideAWriter(t *testing.T) {
	kit.LongOnly(t, "needs a quiet machine")
	args := childArgs()
	if args == nil {
		runInChild(t, fastTempDir(t), besideFor().String())
		return
	}
	d, err := time.ParseDuration(args[1])
	kit.Check(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), d+hang)
	defer cancel()
	eng := openAt(t, args[0], stream.Options{MinFree: -1, CleanInterval: 5 * time.Millisecond, CleanRate: -1})
	b := &sharedDir{t: t, dir: args[0], eng: eng}
	for name, c := range besideTopics {
		createTopic(t, eng, name, c)
		kit.Check(t, b.first(ctx, name))
	}
	start := kit.Seed(t)
	b.until = time.Now().Add(d)
	var writers, readers sync.WaitGroup
	for name := range besideTopics {
		for i := range int32(besideTopics[name].Partitions) {
			if i == 0 || name != "passing" {
				writers.Go(func() { b.write(ctx, name, i) })
			}
		}
	}
	for i := range 4 {
		readers.Go(func() { b.readRepeatedly(ctx, random(start, uint64(i)), i%2 == 1) })
	}
	readers.Wait()
	cancel()
	writers.Wait()
	t.Logf("%d records written, %d read in %d runs of engines; ends: %v",
		b.written.Load(), b.read.Load(), b.lives.Load(), b.ends())
	if err := eng.Close(); err != nil {
		t.Error(err)
	}
	if !b.hasBeenRead() {
		t.Error("no reader has run")
	}
}

// sharedDir is a writer and the read-only engines on its directory.
type sharedDir struct {
	t                    *testing.T
	dir                  string
	eng                  *stream.Engine
	until                time.Time // the readers go on at least so long
	written, read, lives atomic.Int64
	mu                   struct {
		sync.Mutex
		ends map[string]int // counts of the ways in which reading ended
	}
}

// hasBeenRead reports whether the readers have done enough for the test to count.
func (b *sharedDir) hasBeenRead() bool { return b.read.Load() > 0 && b.lives.Load() >= 5 }

func (b *sharedDir) ended(how string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.ends == nil {
		b.mu.ends = map[string]int{}
	}
	b.mu.ends[how]++
}

func (b *sharedDir) ends() map[string]int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.ends
}

// besideValue encodes the topic's incarnation and the offset.
func besideValue(tp stream.TopicPartition, life, offset int64) []byte {
	return fmt.Appendf(nil, "%v/%d/%d/%s", tp, life, offset, strings.Repeat("y", 100))
}

func besideKey(offset int64) []byte { return strconv.AppendInt(nil, offset%7, 10) }

// besideIncarnation returns the topic's incarnation from a record's value.
func besideIncarnation(r *stream.Record) (life int64, err error) {
	tp := part(r.Topic, r.Partition)
	if f := strings.Split(string(r.Value), "/"); len(f) == 4 {
		life, err = strconv.ParseInt(f[1], 10, 64)
	}
	if err != nil || string(r.Value) != string(besideValue(tp, life, r.Offset)) ||
		string(r.Key) != string(besideKey(r.Offset)) {
		return 0, fmt.Errorf("A4: %v: the record at offset %d is %q, its key %q", tp, r.Offset, r.Value, r.Key)
	}
	return life, nil
}

// first appends the first records, so that readers have data.
func (b *sharedDir) first(ctx context.Context, topic string) error {
	p, err := b.eng.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return err
	}
	for i := range int32(besideTopics[topic].Partitions) {
		_, err := p.ProduceSync(ctx, &stream.Record{
			Topic: topic, Partition: i, Key: besideKey(0), Value: besideValue(part(topic, i), 0, 0),
		})
		if err != nil {
			return err
		}
	}
	return p.Close(ctx)
}

// write appends to a partition and changes its topic. It counts offsets and incarnations.
func (b *sharedDir) write(ctx context.Context, topic string, partition int32) {
	p, err := b.eng.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.ManualPartitioner()})
	if err != nil {
		b.t.Error(err)
		return
	}
	life, offset := int64(0), int64(1) // the method first wrote offset 0
	tp := part(topic, partition)
	again := time.NewTicker(300 * time.Microsecond)
	defer again.Stop()
	for ctx.Err() == nil {
		rc, err := p.ProduceSync(ctx, &stream.Record{
			Topic: topic, Partition: partition, Key: besideKey(offset), Value: besideValue(tp, life, offset),
		})
		if ctx.Err() != nil {
			return
		}
		if err != nil || rc.Offset != offset {
			b.t.Errorf("record %d of %v: %+v, %v", offset, tp, rc, err)
			return
		}
		offset++
		b.written.Add(1)
		switch {
		case topic == "kept" && offset%100 == 0:
			err = b.eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp: offset - 30})
		case topic == "passing" && offset%150 == 0:
			life, offset = life+1, 0
			if err = b.eng.Admin().DeleteTopic(ctx, topic); err == nil {
				err = b.eng.Admin().CreateTopic(ctx, topic, besideTopics[topic])
			}
		}
		if err != nil && ctx.Err() == nil {
			b.t.Error(err)
			return
		}
		select {
		case <-again.C:
		case <-ctx.Done():
		}
	}
}

// readRepeatedly keeps opening a read-only engine and reading from it for a while.
func (b *sharedDir) readRepeatedly(ctx context.Context, r *rand.Rand, borrow bool) {
	for ctx.Err() == nil && (time.Now().Before(b.until) || !b.hasBeenRead()) {
		eng, err := stream.Open(b.dir, &stream.Options{ReadOnly: true, Events: stream.Events{
			Corrupt: func(err *stream.CorruptError) { b.t.Errorf("F5: damage: %v", err) },
		}})
		if err != nil {
			b.t.Errorf("F5: open: %v", err)
			return
		}
		b.lives.Add(1)
		d := time.Duration(between(r, 1, 400)) * time.Millisecond
		life, cancel := context.WithTimeout(ctx, d)
		var readers sync.WaitGroup
		for range 2 {
			readers.Go(func() { b.readFor(life, eng, borrow) })
		}
		readers.Wait()
		cancel()
		if err := eng.Close(); err != nil {
			b.t.Errorf("F5: close: %v", err)
		}
	}
}

// readFor reads all partitions from their starts, until ctx ends.
func (b *sharedDir) readFor(ctx context.Context, eng *stream.Engine, borrow bool) {
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Borrow: borrow, Reset: stream.ResetNone, MaxWait: time.Millisecond})
	if err != nil {
		b.t.Errorf("F5: consumer: %v", err)
		return
	}
	defer c.Close(context.Background())
	next, lives := map[stream.TopicPartition]int64{}, map[stream.TopicPartition]int64{}
	var tps []stream.TopicPartition
	for name, config := range besideTopics {
		for i := range int32(config.Partitions) {
			if tp := part(name, i); c.Assign(tp) == nil { // a partition that was never written to is unknown
				tps = append(tps, tp)
			}
		}
	}
	if err := c.Assign(tps...); errors.Is(err, stream.ErrUnknownTopic) && strings.Contains(err.Error(), "passing") {
		b.ended("topic gone at once")
		return
	} else if err != nil {
		b.t.Errorf("F5: assign: %v", err)
		return
	}
	if err := c.SeekToStart(); errors.Is(err, stream.ErrUnknownTopic) {
		b.ended("topic gone at once")
		return
	} else if err != nil {
		b.t.Errorf("F5: seek: %v", err)
		return
	}
	for {
		rs, err := c.Poll(ctx, 50)
		if ctx.Err() != nil {
			return
		}
		var failed *stream.PartitionError
		switch {
		case err == nil:
		case errors.As(err, &failed) && errors.Is(err, stream.ErrOffsetOutOfRange): // its first records were removed meanwhile
			b.ended("out of range")
			if err := c.SeekToStart(failed.TopicPartition); err != nil {
				b.t.Errorf("F5: seek: %v", err)
				return
			}
		case errors.As(err, &failed) && errors.Is(err, stream.ErrUnknownTopic) && failed.TopicPartition.Topic == "passing":
			b.ended("topic gone") // later polls skip it
		default:
			b.t.Errorf("F5: poll, borrow %t: %v", borrow, err)
			return
		}
		for i := range rs {
			r := &rs[i]
			tp := part(r.Topic, r.Partition)
			life, err := besideIncarnation(r)
			if err == nil && r.Offset < next[tp] {
				err = fmt.Errorf("A5: %v: offset %d follows %d", tp, r.Offset, next[tp]-1)
			}
			if was, ok := lives[tp]; err == nil && ok && was != life {
				err = fmt.Errorf("%v: offset %d is of incarnation %d of the topic, the one before of %d", tp, r.Offset, life, was)
			}
			if err != nil {
				b.t.Errorf("F5: borrow %t: %v", borrow, err)
				return
			}
			next[tp], lives[tp] = r.Offset+1, life
			b.read.Add(1)
		}
	}
}
