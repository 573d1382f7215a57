package engine_test

import (
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// besideAWriter runs fn with two engines on one directory, which has a topic t with records 0 to 9 in the first of its three partitions.
// The reader opens while the writer runs, or before it.
func besideAWriter(t *testing.T, fn func(t *testing.T, writer, reader *stream.Engine, open func(isReadOnly bool) *stream.Engine)) {
	for _, isFirst := range []bool{false, true} {
		t.Run(fmt.Sprint("reader first=", isFirst), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewSim(1)
				open := func(isReadOnly bool) *stream.Engine {
					eng := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{ReadOnly: isReadOnly})))(t)
					t.Cleanup(func() { rig.Report(t, eng.Close()) })
					return eng
				}
				writer := open(false)
				rig.Create(t, writer, "t", 3)
				rig.Fill(t, writer, rig.TP("t", 0), 0, 10)
				if isFirst {
					kit.Check(t, writer.Close())
				}
				reader := open(true)
				if isFirst {
					writer = open(false)
				}
				fn(t, writer, reader, open)
			})
		})
	}
}

// A read-only engine sees partitions that were empty or are added, new topics, and topics that are made again.
func TestReadOnlyFollowsTheWriter(t *testing.T) {
	besideAWriter(t, func(t *testing.T, writer, reader *stream.Engine, _ func(bool) *stream.Engine) {
		ctx := t.Context()
		c := rig.NewConsumer(t, reader, stream.ConsumerConfig{MaxWait: time.Second})
		kit.Check(t, c.SubscribeRegexp(regexp.MustCompile(".*")))
		assigned := rig.NewConsumer(t, reader, stream.ConsumerConfig{})
		kit.Check(t, assigned.Assign(rig.TP("t", 0)))

		rig.Fill(t, writer, rig.TP("t", 2), 10, 12)
		kit.Eq(t, "a partition that was empty", rig.Poll(t, c, 10), rig.Numbers(10, 12))
		kit.Check(t, writer.Admin().AddPartitions(ctx, "t", 5))
		rig.Fill(t, writer, rig.TP("t", 4), 12, 14)
		kit.Eq(t, "an added partition", rig.Poll(t, c, 10), rig.Numbers(12, 14))
		rig.Create(t, writer, "new", 1)
		rig.Fill(t, writer, rig.TP("new", 0), 14, 16)
		kit.Eq(t, "a new topic", rig.Poll(t, c, 10), rig.Numbers(14, 16))

		kit.Check(t, writer.Admin().DeleteTopic(ctx, "t"))
		rig.Create(t, writer, "t", 1)
		rig.Fill(t, writer, rig.TP("t", 0), 16, 18)
		kit.Eq(t, "a topic that was made again", rig.Poll(t, c, 10), rig.Numbers(16, 18))
		_, err := assigned.Poll(ctx, 1)
		kit.ErrorOf(t, "the old one", err, stream.ErrUnknownTopic)

		kit.Check(t, writer.Admin().DeleteTopic(ctx, "new"))
		rig.Create(t, writer, "last", 2)
		rig.Fill(t, writer, rig.TP("last", 1), 18, 19)
		kit.Check(t, assigned.Assign(rig.TP("last", 1)))
		var names []string
		for _, topic := range kit.Must(reader.Admin().Topics(ctx))(t) {
			names = append(names, topic.Name)
		}
		kit.Eq(t, "topics", names, []string{"last", "t"})
	})
}

// No read-only engine shows what DeleteRecords has hidden, and the mark that tells it so goes with its topic.
func TestReadOnlySeesTheLogStart(t *testing.T) {
	besideAWriter(t, func(t *testing.T, writer, reader *stream.Engine, open func(bool) *stream.Engine) {
		ctx := t.Context()
		kit.Eq(t, "at first", rig.Values(rig.ReadAll(t, reader, rig.TP("t", 0))), rig.Numbers(0, 10))
		for _, start := range []int{3, 7} {
			kit.Check(t, writer.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{rig.TP("t", 0): int64(start)}))
			time.Sleep(time.Second)
			kit.Eq(t, "a reader that was open", rig.Values(rig.ReadAll(t, reader, rig.TP("t", 0))), rig.Numbers(start, 10))
			kit.Eq(t, "a new one", rig.Values(rig.ReadAll(t, open(true), rig.TP("t", 0))), rig.Numbers(start, 10))
		}
		kit.Check(t, writer.Admin().DeleteTopic(ctx, "t"))
		kit.Eq(t, "unhealthy partitions", len(kit.Must(writer.Admin().Health(ctx))(t)), 0)
	})
}

// segmentCounter counts the segments that are open for reading.
type segmentCounter struct {
	vfs.FS
	open atomic.Int64
}

func (c *segmentCounter) OpenRead(name string) (vfs.File, error) {
	f, err := c.FS.OpenRead(name)
	if err != nil || !strings.Contains(name, "/topics/") || !strings.HasSuffix(name, ".log") {
		return f, err
	}
	c.open.Add(1)
	return countedSegment{f, c}, nil
}

type countedSegment struct {
	vfs.File
	counter *segmentCounter
}

func (s countedSegment) Close() error {
	s.counter.open.Add(-1)
	return s.File.Close()
}

// An idle read-only engine keeps no segment open, since that would keep the space of a deleted one. It can continue afterwards.
func TestIdleReadOnlyEngineHoldsNoSegment(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a, disk := rig.TP("a", 0), &segmentCounter{FS: g.FS}
		g.Topic("a", stream.TopicConfig{})
		g.Write(a, 50, 0)
		reader := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{ReadOnly: true})))(t)
		defer func() { kit.Check(t, reader.Close()) }()
		c := rig.NewConsumer(t, reader, stream.ConsumerConfig{Reset: stream.ResetEarliest, MaxWait: time.Second})
		kit.Check(t, c.Assign(a))
		for round := range 4 {
			kit.Eq(t, "records", len(kit.Must(c.Poll(t.Context(), 100))(t)), 50)
			kit.Eq(t, "a segment is open after a poll", disk.open.Load() > 0, true)
			g.Write(a, 50, 0)
			kit.Check(t, g.Eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{a: int64(50 * (round + 1))}))
			kit.Advance(21 * time.Second)
			kit.Eq(t, "open segments", disk.open.Load(), 0)
		}
	})
}

// That also holds if a consumer rests in the middle of a batch, unless its records are borrowed from the segment.
func TestReadOnlyConsumerRestsInABatch(t *testing.T) {
	for _, borrows := range []bool{false, true} {
		rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
			a, disk := rig.TP("a", 0), &segmentCounter{FS: g.FS}
			rig.Create(t, g.Eng, "a", 1)
			rig.Fill(t, g.Eng, a, 0, 30)
			reader := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{ReadOnly: true})))(t)
			defer func() { kit.Check(t, reader.Close()) }()
			c := rig.NewConsumer(t, reader, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: borrows})
			kit.Check(t, c.Assign(a))
			for n := range 30 {
				kit.Eq(t, "record", rig.Poll(t, c, 1), rig.Numbers(n, n+1))
				kit.Advance(21 * time.Second)
				kit.Eq(t, "the segment is open", disk.open.Load() > 0, borrows)
			}
		})
	}
}
