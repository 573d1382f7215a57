package broker

import (
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// compactingBroker is a broker in virtual time, with a partition that is compacted whenever a segment has been sealed,
// and whose tombstones stay for an hour.
type compactingBroker struct {
	*testing.T
	*Partition
	sim    *vfs.Sim
	ahead  atomic.Int64 // of the wall clock
	passes atomic.Int32 // that have replaced segments
}

const cleanInterval = 15 * time.Second

func withCompactingBroker(t *testing.T, fn func(c *compactingBroker)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &compactingBroker{T: t, sim: vfs.NewSim(1)}
		b, err := Open(Options{
			FS: c.sim, Dir: root, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Second, SyncBytes: 1 << 30,
			Clean:     CleanOptions{Interval: cleanInterval, Memory: 1 << 20},
			WallClock: func() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) },
			Events:    Events{Compacted: func(kafka.TopicPartition, int64, int64, int64, int64) { c.passes.Add(1) }},
		})
		kit.Check(t, err)
		defer func() { kit.Check(t, b.Close()) }()
		kit.Check(t, b.Catalog.CreateTopic("a", 1, map[string]string{
			"cleanup.policy": "compact", "segment.bytes": "1024", "min.cleanable.dirty.ratio": "0",
			"delete.retention.ms": "3600000",
		}))
		c.Partition = kit.Must(b.Catalog.Partition(kafka.TopicPartition{Topic: "a"}))(t)
		fn(c)
	})
}

// set appends a record of a key; without a value a tombstone.
func (c *compactingBroker) set(key string, value []byte) {
	c.Helper()
	f := kit.Must(c.Partition.Log())(c.T)
	var bt batch.Builder
	bt.Reset(nil)
	bt.Append(time.Now().UnixMilli(), []byte(key), value, nil)
	kit.Must(f.Append(bt.Seal(batch.NoProducer())))(c.T)
}

// roll fills a segment, which seals the existing records, and lets the cleaner run.
func (c *compactingBroker) roll() {
	c.Helper()
	c.set("filler", make([]byte, 900))
	c.set("filler", make([]byte, 900))
	kit.Advance(time.Second)
}

// keys are those of all records in the log, in order.
func (c *compactingBroker) keys() (keys []string) {
	c.Helper()
	f := kit.Must(c.Partition.Log())(c.T)
	cur := f.NewCursor(0)
	defer cur.Close()
	for {
		b := kit.Must(cur.Next(f.EndOffset()))(c.T)
		if b == nil {
			return keys
		}
		it := b.Iter()
		for r := (batch.Record{}); it.Next(&r); {
			keys = append(keys, string(r.Key))
		}
		kit.Check(c.T, it.Err())
	}
}

// Tombstones age by elapsed time: a forward jump of the wall clock does not expire them (A12, F8).
func TestTombstonesOutliveAClockThatJumps(t *testing.T) {
	withCompactingBroker(t, func(c *compactingBroker) {
		c.set("gone", nil)
		c.roll() // the first pass that meets the tombstone: its hour begins
		c.ahead.Store(int64(365 * 24 * time.Hour))
		kit.Advance(cleanInterval)
		there := func() bool { return slices.Contains(c.keys(), "gone") }
		for minutes := 0; minutes < 60; minutes += 20 {
			before := c.passes.Load()
			c.roll()
			if c.passes.Load() == before {
				c.Fatal("nothing has been compacted")
			}
			if !there() {
				c.Fatalf("A12: the wall clock has jumped by a year, and a tombstone that is to stay for an hour went after %d minutes", minutes)
			}
			kit.Advance(19 * time.Minute)
		}
		kit.Advance(5 * time.Minute)
		c.roll()
		if there() {
			c.Fatal("the tombstone is there after more than an hour")
		}
	})
}

// A compaction that has failed is tried again in the next round of the cleaner, also if no segment is sealed meanwhile.
func TestFailedCompactionIsTriedAgain(t *testing.T) {
	withCompactingBroker(t, func(c *compactingBroker) {
		tries := 0
		c.sim.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".cleaned") {
				tries++
				return syscall.EIO
			}
			return nil
		})
		c.set("k", []byte("1"))
		c.set("k", []byte("2"))
		c.roll()
		c.sim.Inject(nil)
		if tries == 0 || c.passes.Load() != 0 {
			c.Fatalf("%d tries have failed, %d passes have not: this test needs one that fails", tries, c.passes.Load())
		}
		kit.Advance(2 * cleanInterval)
		if c.passes.Load() == 0 {
			c.Fatalf("a pass has failed, and none was tried within %v after that", 2*cleanInterval)
		}
	})
}
