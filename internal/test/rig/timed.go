package rig

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A removal is one call of Events.Expired.
type removal struct {
	TP                        stream.TopicPartition
	Segments, Bytes, LogStart int64
}

// A pass is one call of Events.Compacted.
type pass struct {
	TP                      stream.TopicPartition
	From, To, Before, After int64
	At                      time.Time
}

// CleanerEvents records the events about old and damaged records.
type CleanerEvents struct {
	Mu      sync.Mutex
	Removed []removal
	passes  []pass
	Jumps   []time.Duration
	Corrupt []*stream.CorruptError
	aside   []string
	Failed  []error
}

func (s *CleanerEvents) Events() stream.Events {
	locked := func(f func()) {
		s.Mu.Lock()
		defer s.Mu.Unlock()
		f()
	}
	return stream.Events{
		Expired: func(tp stream.TopicPartition, segments int, bytes, logStart int64) {
			locked(func() { s.Removed = append(s.Removed, removal{tp, int64(segments), bytes, logStart}) })
		},
		Compacted: func(tp stream.TopicPartition, from, to, before, after int64) {
			locked(func() { s.passes = append(s.passes, pass{tp, from, to, before, after, time.Now()}) })
		},
		ClockJumped: func(by time.Duration) { locked(func() { s.Jumps = append(s.Jumps, by) }) },
		Corrupt:     func(err *stream.CorruptError) { locked(func() { s.Corrupt = append(s.Corrupt, err) }) },
		Quarantined: func(_ stream.TopicPartition, file, _ string, _ error) {
			locked(func() { s.aside = append(s.aside, file) })
		},
		PartitionState: func(tp stream.TopicPartition, st stream.PartitionState, err error) {
			if st == stream.PartitionFailed {
				locked(func() { s.Failed = append(s.Failed, fmt.Errorf("%v: %w", tp, err)) })
			}
		},
		MetaFailed: func(err error) { locked(func() { s.Failed = append(s.Failed, err) }) },
	}
}

func (s *CleanerEvents) Removals() []removal {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	return slices.Clone(s.Removed)
}

func (s *CleanerEvents) Compactions() []pass {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	return append([]pass{}, s.passes...)
}

func (s *CleanerEvents) Damages() []*stream.CorruptError {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	return slices.Clone(s.Corrupt)
}

// A TimedDir is a directory in virtual time with an adjustable wall clock. Its engine can be reopened repeatedly.
type TimedDir struct {
	T    *testing.T
	FS   vfs.FS
	Eng  *stream.Engine
	Seen *CleanerEvents
	Off  atomic.Int64 // by how much the wall clock is ahead
	Asks atomic.Int64 // number of clock reads
}

// InVirtualTime runs fn in a bubble of virtual time, with a simulated disk.
func InVirtualTime(t *testing.T, fn func(t *testing.T, g *TimedDir)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Helper()
		g := &TimedDir{T: t, FS: vfs.NewSim(1), Seen: &CleanerEvents{}}
		defer func() {
			g.Close()
			kit.Eq(t, "storage errors", errors.Join(g.Seen.Failed...), nil)
		}()
		g.Open()
		fn(t, g)
	})
}

func (g *TimedDir) Sim() *vfs.Sim { return g.FS.(*vfs.Sim) }

func (g *TimedDir) wall() time.Time {
	g.Asks.Add(1)
	return time.Now().Add(time.Duration(g.Off.Load()))
}

func (g *TimedDir) Open(change ...func(*stream.Options)) *stream.Engine {
	g.T.Helper()
	o := *internals.OnFS(g.FS, stream.Options{MinFree: -1, Events: g.Seen.Events(), WallClock: g.wall})
	for _, f := range change {
		f(&o)
	}
	g.Eng = kit.Must(stream.Open("/data", &o))(g.T)
	return g.Eng
}

func (g *TimedDir) Close() {
	g.T.Helper()
	if g.Eng != nil {
		kit.Check(g.T, g.Eng.Close())
		g.Eng = nil
	}
}

func (g *TimedDir) Reopen(change ...func(*stream.Options)) *stream.Engine {
	g.T.Helper()
	g.Close()
	return g.Open(change...)
}

// Crash continues from the disk state after a process crash or, with cut, a power cut.
func (g *TimedDir) Crash(cut bool, seed uint64, change ...func(*stream.Options)) *stream.Engine {
	g.T.Helper()
	next := g.Sim().Crash()
	if cut {
		next = g.Sim().Cut(vfs.Cut{Seed: seed, Keep: -1})
	}
	g.Close()
	g.FS = next
	return g.Open(change...)
}

// Topic creates a topic with segments of 1 KiB.
func (g *TimedDir) Topic(name string, c stream.TopicConfig) {
	g.T.Helper()
	if c.SegmentBytes == 0 {
		c.SegmentBytes = 1 << 10
	}
	kit.Check(g.T, g.Eng.Admin().CreateTopic(g.T.Context(), name, c))
}

// Write appends n records of about 100 bytes, one per batch, with a pause between them.
func (g *TimedDir) Write(to stream.TopicPartition, n int, apart time.Duration) {
	g.T.Helper()
	g.WriteWith(stream.ProducerConfig{}, to, n, apart, func(int, *stream.Record) {})
}

func (g *TimedDir) WriteWith(
	c stream.ProducerConfig, to stream.TopicPartition, n int, apart time.Duration, change func(i int, r *stream.Record),
) {
	g.T.Helper()
	c.Partitioner = stream.ManualPartitioner()
	p := NewProducer(g.T, g.Eng, c)
	for i := range n {
		r := &stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte(strings.Repeat("v", 40))}
		change(i, r)
		kit.Must(p.ProduceSync(g.T.Context(), r))(g.T)
		if apart > 0 {
			time.Sleep(apart)
		}
	}
	kit.Check(g.T, p.Close(g.T.Context()))
}

func StartOf(t testing.TB, eng *stream.Engine, p stream.TopicPartition) int64 {
	t.Helper()
	return kit.Must(eng.Admin().StartOffsets(t.Context(), p))(t)[p].Offset
}

// Bounds returns the log start and log end offset.
func (g *TimedDir) Bounds(p stream.TopicPartition) [2]int64 {
	g.T.Helper()
	return [2]int64{StartOf(g.T, g.Eng, p), EndOf(g.T, g.Eng, p)}
}

// LogBytes returns the bytes in a partition's segment files, and how many there are.
func LogBytes(t testing.TB, fs vfs.FS, dir string, p stream.TopicPartition) (n int64, files int) {
	t.Helper()
	for _, i := range kit.Must(fs.List(path.Join(dir, "topics", p.String())))(t) {
		if strings.HasSuffix(i.Name, ".log") {
			n += i.Size
			files++
		}
	}
	return n, files
}

func (g *TimedDir) Alter(topic string, set map[string]string, unset ...string) {
	g.T.Helper()
	kit.Check(g.T, g.Eng.Admin().AlterTopic(g.T.Context(), topic, set, unset...))
}

// ConfigOf returns the settings that differ from the defaults.
func (g *TimedDir) ConfigOf(topic string) map[string]string {
	g.T.Helper()
	return kit.Must(g.Eng.Admin().Topics(g.T.Context(), topic))(g.T)[0].Config
}

// WriteWithKey appends one record with a key.
func (g *TimedDir) WriteWithKey(to stream.TopicPartition) {
	g.T.Helper()
	g.WriteWith(stream.ProducerConfig{}, to, 1, 0, func(_ int, r *stream.Record) { r.Key = []byte("k") })
}

// Keyed appends n records with one of keys keys, at once.
func (g *TimedDir) Keyed(to stream.TopicPartition, n, keys int) {
	g.T.Helper()
	g.WriteWith(stream.ProducerConfig{Acks: stream.AcksWritten}, to, n, 0, func(i int, r *stream.Record) {
		r.Key = fmt.Append(nil, i%keys)
	})
}

// SealedBytes returns the size of all segments but the last.
func (g *TimedDir) SealedBytes(p stream.TopicPartition) (n int64) {
	g.T.Helper()
	var last int64
	for _, i := range kit.Must(g.FS.List("/data/topics/" + p.String()))(g.T) { // by name
		if strings.HasSuffix(i.Name, ".log") {
			n, last = n+last, i.Size
		}
	}
	return n
}

// Damage inverts the last byte of the batch with an offset, while no engine is open, and returns the segment's path.
func (g *TimedDir) Damage(p stream.TopicPartition, offset int64) string {
	g.T.Helper()
	dir := path.Join("/data/topics", p.String())
	for _, i := range kit.Must(g.FS.List(dir))(g.T) {
		if !strings.HasSuffix(i.Name, ".log") {
			continue
		}
		name := path.Join(dir, i.Name)
		f := kit.Must(g.FS.Open(name, 0))(g.T)
		b := make([]byte, i.Size)
		kit.Must(f.ReadAt(b, 0))(g.T)
		for pos := 0; pos < len(b); {
			n, err := batch.Peek(b[pos:])
			if err != nil {
				break
			}
			if at := batch.Batch(b[pos : pos+n]); at.BaseOffset() <= offset && offset <= at.LastOffset() {
				kit.Must(f.WriteAt([]byte{b[pos+n-1] ^ 0xff}, int64(pos+n-1)))(g.T)
				kit.Check(g.T, f.Sync())
				kit.Check(g.T, f.Close())
				g.keepTime(name, i)
				return name
			}
			pos += n
		}
		kit.Check(g.T, f.Close())
	}
	g.T.Fatalf("offset %d is in no file", offset)
	return ""
}

// keepTime restores a file's modification time, because disk corruption does not change it.
func (g *TimedDir) keepTime(name string, i vfs.Info) {
	g.T.Helper()
	kit.Check(g.T, g.FS.SetModTime(name, i.ModTime))
}

func (g *TimedDir) JobQueue(name string) stream.Queue {
	g.T.Helper()
	return kit.Must(g.Eng.NewQueue(g.T.Context(), stream.QueueConfig{Group: name, Topics: []string{"jobs"}}))(g.T)
}

// Work answers all that a queue delivers: it rejects the offsets in dead, puts off those in later by a day, and accepts
// the rest. It returns the offsets that it has seen.
func (g *TimedDir) Work(name string, dead, later []int64) (seen []int64) {
	g.T.Helper()
	q := g.JobQueue(name)
	defer func() { kit.Check(g.T, q.Close(g.T.Context())) }()
	for {
		ctx, cancel := context.WithTimeout(g.T.Context(), time.Second)
		ds, err := q.Receive(ctx, 0)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			return seen
		}
		kit.Check(g.T, err)
		var accepted []*stream.Delivery
		for _, d := range ds {
			seen = append(seen, d.Offset)
			switch {
			case slices.Contains(dead, d.Offset):
				kit.Check(g.T, q.Reject(g.T.Context(), nil, d))
			case slices.Contains(later, d.Offset):
				kit.Check(g.T, q.Release(g.T.Context(), 24*time.Hour, d))
			default:
				accepted = append(accepted, d)
			}
		}
		kit.Check(g.T, q.Accept(g.T.Context(), accepted...))
	}
}

// Left checks the offsets of the records in "jobs".
func (g *TimedDir) Left(want ...int64) {
	g.T.Helper()
	var got []int64
	for _, r := range ReadAll(g.T, g.Eng, Jobs0) {
		got = append(got, r.Offset)
	}
	kit.Eq(g.T, "offsets in the log", got, want)
}

func (g *TimedDir) SetOffset(group string, p stream.TopicPartition, offset int64) {
	g.T.Helper()
	kit.Check(g.T, g.Eng.Admin().SetOffsets(g.T.Context(), group, stream.Offsets{p: {Offset: offset}}))
}

func (g *TimedDir) Explains(name string, texts ...string) {
	g.T.Helper()
	kit.Contains(g.T, fmt.Sprint(kit.Must(g.Eng.Admin().Explain(g.T.Context(), name))(g.T)), texts...)
}

func (g *TimedDir) JobBytes() int64 {
	n, _ := LogBytes(g.T, g.FS, "/data", Jobs0)
	return n
}

// SegmentsOf counts a partition's segments.
func (g *TimedDir) SegmentsOf(p stream.TopicPartition) int {
	g.T.Helper()
	_, n := LogBytes(g.T, g.FS, "/data", p)
	return n
}

// WriteHundredSegments creates a topic with a hundred segments. None has expired, however long the writes took.
func (g *TimedDir) WriteHundredSegments(retention time.Duration) stream.TopicPartition {
	g.T.Helper()
	g.Topic("a", stream.TopicConfig{Retention: retention})
	for g.segmentsOrNone() < 100 {
		g.Write(TP("a", 0), 5, time.Second)
	}
	return TP("a", 0)
}

func (g *TimedDir) segmentsOrNone() int {
	if _, err := g.FS.Stat("/data/topics/a-0"); err != nil {
		return 0
	}
	return g.SegmentsOf(TP("a", 0))
}

// Holes reads a partition from its start and returns the reported damage and the number of records.
func (g *TimedDir) Holes(p stream.TopicPartition) (n int, damage []*stream.CorruptError) {
	g.T.Helper()
	c := NewConsumer(g.T, g.Eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadUncommitted})
	kit.Check(g.T, c.Assign(p))
	for range 100 {
		rs, err := c.Poll(g.T.Context(), 0)
		n += len(rs)
		if err == nil && len(rs) == 0 {
			kit.Check(g.T, c.Close(g.T.Context()))
			return n, damage
		}
		if d, ok := errors.AsType[*stream.CorruptError](err); ok {
			damage = append(damage, d)
			err = c.Seek(p, d.To)
		}
		kit.Check(g.T, err)
	}
	g.T.Fatal("a hundred polls did not come to the end")
	return
}

// WriteSmallSegments creates topic "a" with many small segments to compact. With its final settings they all fit in one segment.
func (g *TimedDir) WriteSmallSegments(segments int) {
	g.T.Helper()
	g.Topic("a", stream.TopicConfig{})
	for n := 0; n < segments; _, n = LogBytes(g.T, g.FS, "/data", TP("a", 0)) {
		g.Keyed(TP("a", 0), 50, 50)
	}
	g.Alter("a", map[string]string{"cleanup.policy": "compact", "segment.bytes": "1000000000"})
}
