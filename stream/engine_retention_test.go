package stream_test

import (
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

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A removal is one call of Events.Expired.
type removal struct {
	tp                        stream.TopicPartition
	segments, bytes, logStart int64
}

// A pass is one call of Events.Compacted.
type pass struct {
	tp                      stream.TopicPartition
	from, to, before, after int64
	at                      time.Time
}

// cleanerEvents records the events about old and damaged records.
type cleanerEvents struct {
	mu      sync.Mutex
	removed []removal
	passes  []pass
	jumps   []time.Duration
	corrupt []*stream.CorruptError
	aside   []string
	failed  []error
}

func (s *cleanerEvents) events() stream.Events {
	locked := func(f func()) {
		s.mu.Lock()
		defer s.mu.Unlock()
		f()
	}
	return stream.Events{
		Expired: func(tp stream.TopicPartition, segments int, bytes, logStart int64) {
			locked(func() { s.removed = append(s.removed, removal{tp, int64(segments), bytes, logStart}) })
		},
		Compacted: func(tp stream.TopicPartition, from, to, before, after int64) {
			locked(func() { s.passes = append(s.passes, pass{tp, from, to, before, after, time.Now()}) })
		},
		ClockJumped: func(by time.Duration) { locked(func() { s.jumps = append(s.jumps, by) }) },
		Corrupt:     func(err *stream.CorruptError) { locked(func() { s.corrupt = append(s.corrupt, err) }) },
		Quarantined: func(_ stream.TopicPartition, file, _ string, _ error) {
			locked(func() { s.aside = append(s.aside, file) })
		},
		PartitionState: func(tp stream.TopicPartition, st stream.PartitionState, err error) {
			if st == stream.PartitionFailed {
				locked(func() { s.failed = append(s.failed, fmt.Errorf("%v: %w", tp, err)) })
			}
		},
		MetaFailed: func(err error) { locked(func() { s.failed = append(s.failed, err) }) },
	}
}

func (s *cleanerEvents) removals() []removal {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.removed)
}

func (s *cleanerEvents) compactions() []pass {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]pass{}, s.passes...)
}

func (s *cleanerEvents) damages() []*stream.CorruptError {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.corrupt)
}

// A timedDir is a directory in virtual time with an adjustable wall clock. Its engine can be reopened repeatedly.
type timedDir struct {
	t    *testing.T
	fs   vfs.FS
	eng  *stream.Engine
	seen *cleanerEvents
	off  atomic.Int64 // by how much the wall clock is ahead
	asks atomic.Int64 // number of clock reads
}

// inVirtualTime runs fn in a bubble of virtual time, with a simulated disk.
func inVirtualTime(t *testing.T, fn func(t *testing.T, g *timedDir)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Helper()
		g := &timedDir{t: t, fs: vfs.NewSim(1), seen: &cleanerEvents{}}
		defer func() {
			g.close()
			kit.Eq(t, "storage errors", errors.Join(g.seen.failed...), nil)
		}()
		g.open()
		fn(t, g)
	})
}

func (g *timedDir) sim() *vfs.Sim { return g.fs.(*vfs.Sim) }

func (g *timedDir) wall() time.Time {
	g.asks.Add(1)
	return time.Now().Add(time.Duration(g.off.Load()))
}

func (g *timedDir) open(change ...func(*stream.Options)) *stream.Engine {
	g.t.Helper()
	o := stream.Options{FS: g.fs, MinFree: -1, Events: g.seen.events(), WallClock: g.wall}
	for _, f := range change {
		f(&o)
	}
	g.eng = kit.Must(stream.Open("/data", &o))(g.t)
	return g.eng
}

func (g *timedDir) close() {
	g.t.Helper()
	if g.eng != nil {
		kit.Check(g.t, g.eng.Close())
		g.eng = nil
	}
}

func (g *timedDir) reopen(change ...func(*stream.Options)) *stream.Engine {
	g.t.Helper()
	g.close()
	return g.open(change...)
}

// crash continues from the disk state after a process crash or, with cut, a power cut.
func (g *timedDir) crash(cut bool, seed uint64, change ...func(*stream.Options)) *stream.Engine {
	g.t.Helper()
	next := g.sim().Crash()
	if cut {
		next = g.sim().Cut(vfs.Cut{Seed: seed, Keep: -1})
	}
	g.close()
	g.fs = next
	return g.open(change...)
}

// topic creates a topic with segments of 1 KiB.
func (g *timedDir) topic(name string, c stream.TopicConfig) {
	g.t.Helper()
	if c.SegmentBytes == 0 {
		c.SegmentBytes = 1 << 10
	}
	kit.Check(g.t, g.eng.Admin().CreateTopic(g.t.Context(), name, c))
}

// write appends n records of about 100 bytes, one per batch, with a pause between them.
func (g *timedDir) write(to stream.TopicPartition, n int, apart time.Duration) {
	g.t.Helper()
	g.writeWith(stream.ProducerConfig{}, to, n, apart, func(int, *stream.Record) {})
}

func (g *timedDir) writeWith(
	c stream.ProducerConfig, to stream.TopicPartition, n int, apart time.Duration, change func(i int, r *stream.Record),
) {
	g.t.Helper()
	c.Partitioner = stream.ManualPartitioner()
	p := newProducer(g.t, g.eng, c)
	for i := range n {
		r := &stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte(strings.Repeat("v", 40))}
		change(i, r)
		kit.Must(p.ProduceSync(g.t.Context(), r))(g.t)
		if apart > 0 {
			time.Sleep(apart)
		}
	}
	kit.Check(g.t, p.Close(g.t.Context()))
}

func startOf(t testing.TB, eng *stream.Engine, p stream.TopicPartition) int64 {
	t.Helper()
	return kit.Must(eng.Admin().StartOffsets(t.Context(), p))(t)[p].Offset
}

// bounds returns the log start and log end offset.
func (g *timedDir) bounds(p stream.TopicPartition) [2]int64 {
	g.t.Helper()
	return [2]int64{startOf(g.t, g.eng, p), endOf(g.t, g.eng, p)}
}

// logBytes returns the bytes in a partition's segment files, and how many there are.
func logBytes(t testing.TB, fs vfs.FS, dir string, p stream.TopicPartition) (n int64, files int) {
	t.Helper()
	for _, i := range kit.Must(fs.List(path.Join(dir, "topics", p.String())))(t) {
		if strings.HasSuffix(i.Name, ".log") {
			n += i.Size
			files++
		}
	}
	return n, files
}

func (g *timedDir) alter(topic string, set map[string]string, unset ...string) {
	g.t.Helper()
	kit.Check(g.t, g.eng.Admin().AlterTopic(g.t.Context(), topic, set, unset...))
}

// Retention is off by default. Nothing expires in years, and the cleaner reads neither the clock nor the disk.
func TestNothingExpiresUnasked(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		g.topic("a", stream.TopicConfig{})
		g.topic("b", stream.TopicConfig{Config: map[string]string{"retention.ms": "-1", "retention.bytes": "-1"}})
		g.write(tp("a", 0), 100, 0)
		g.write(tp("b", 0), 100, 0)
		kit.Advance(time.Hour) // background syncs
		asks, ops := g.asks.Load(), g.sim().Ops()
		_, files := logBytes(t, g.fs, "/data", tp("a", 0))
		kit.Advance(3 * 365 * 24 * time.Hour)
		if files < 5 {
			t.Fatalf("%d segments", files)
		}
		kit.Eq(t, "looks at the clock", g.asks.Load()-asks, 0)
		kit.Eq(t, "operations on the disk", g.sim().Ops()-ops, 0)
		for _, name := range []string{"a", "b"} {
			kit.Eq(t, "bounds", g.bounds(tp(name, 0)), [2]int64{0, 100})
		}
		kit.Eq(t, "records", len(readAll(t, g.eng, tp("a", 0))), 100)
		kit.Eq(t, "events", g.seen.removals(), nil)

		// The cleaner checks the topic only while it has a policy.
		g.alter("a", map[string]string{"retention.ms": "999999999999"})
		kit.Advance(time.Hour)
		if g.asks.Load() < asks+100 {
			t.Error("the cleaner does not check a topic with a policy")
		}
		g.alter("a", nil, "retention.ms")
		kit.Advance(time.Hour)
		asks = g.asks.Load()
		kit.Advance(1000 * time.Hour)
		kit.Eq(t, "looks at the clock", g.asks.Load()-asks, 0)
	})
}

// Retention by time promptly removes every fully expired segment, and none that has an unexpired record (A11, F8).
func TestRetentionByTime(t *testing.T) {
	for _, retention := range []time.Duration{10 * time.Minute, time.Hour, 26 * time.Hour} {
		t.Run(retention.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				g.topic("a", stream.TopicConfig{Retention: retention, Partitions: 2})
				g.topic("keep", stream.TopicConfig{})
				g.write(tp("keep", 0), 50, 0)
				begin := time.Now()
				apart := retention / 40
				var start int64
				var times []time.Time
				for range 25 {
					g.writeWith(stream.ProducerConfig{}, tp("a", 1), 8, apart, func(int, *stream.Record) {
						times = append(times, time.Now())
					})
					kit.Advance(31 * time.Second)
					now := g.bounds(tp("a", 1))[0]
					if now < start {
						t.Fatalf("log start went back from %d to %d", start, now)
					}
					start = now
					first := kit.Must(g.eng.Admin().OffsetsForTime(t.Context(),
						time.Now().Add(-retention-35*time.Second-12*apart), tp("a", 1)))(t)
					if o := first[tp("a", 1)].Offset; o > start {
						t.Fatalf("after %v offset %d is the first that may be there, the log starts at %d", time.Since(begin), o, start)
					}
					if start > 0 {
						if age := time.Since(times[start-1]); age < retention {
							t.Fatalf("offset %d was %v old at most", start-1, age)
						}
					}
					rs := readAll(t, g.eng, tp("a", 1))
					kit.Eq(t, "first record", rs[0].Offset, start)
					kit.Eq(t, "records", int64(len(rs)), endOf(t, g.eng, tp("a", 1))-start)
					if age := time.Since(rs[0].Timestamp); start > 0 && age > retention+35*time.Second+13*apart {
						t.Fatalf("the first record is %v old", age)
					}
				}
				if start < 100 {
					t.Fatalf("the log starts at %d: too little has gone", start)
				}
				kit.Eq(t, "the other topic", g.bounds(tp("keep", 0)), [2]int64{0, 50})
			})
		})
	}
}

// Retention deletes the files and reports the segments, bytes and new log start, in order.
func TestExpiredEvents(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		g.topic("a", stream.TopicConfig{Retention: time.Hour})
		g.write(tp("a", 0), 100, time.Minute)
		before, files := logBytes(t, g.fs, "/data", tp("a", 0))
		gone := int64(0)
		for _, r := range g.seen.removals() {
			gone += r.segments
		}
		if gone == 0 || files < 3 {
			t.Fatalf("%d segments have gone, %d are there", gone, files)
		}
		g.seen.mu.Lock()
		g.seen.removed = nil
		g.seen.mu.Unlock()
		kit.Advance(30 * time.Minute)
		var segments, bytes, start int64
		for _, r := range g.seen.removals() {
			kit.Eq(t, "partition", r.tp, tp("a", 0))
			if r.segments < 1 || r.bytes < 1 || r.logStart <= start {
				t.Errorf("event %+v after log start %d", r, start)
			}
			segments, bytes, start = segments+r.segments, bytes+r.bytes, r.logStart
		}
		after, left := logBytes(t, g.fs, "/data", tp("a", 0))
		kit.Eq(t, "log start", startOf(t, g.eng, tp("a", 0)), start)
		kit.Eq(t, "segments", int64(files-left), segments)
		kit.Eq(t, "bytes", before-after, bytes)
	})
}

// Retention by size keeps the log at or above the limit, by less than one segment.
func TestRetentionByBytes(t *testing.T) {
	kit.Slow(t)
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		const keep = 5000
		g.topic("a", stream.TopicConfig{RetentionBytes: keep})
		var start int64
		for i := range 30 {
			g.write(tp("a", 0), 20, 0)
			kit.Advance(time.Minute)
			// Space reserved for the active segment does not count.
			var size int64
			for _, r := range readAll(t, g.eng, tp("a", 0)) {
				size += 61 + int64(len(r.Value)) + 8
			}
			if i > 4 && (size < keep-100 || size > keep+2048) {
				t.Fatalf("the log has about %d bytes", size)
			}
			now := startOf(t, g.eng, tp("a", 0))
			if now < start {
				t.Fatalf("log start went back from %d to %d", start, now)
			}
			start = now
		}
		if start < 400 {
			t.Fatalf("the log starts at %d", start)
		}
		// Retention by size ignores age. One more segment is removed when segment.ms rolls the active one, and then none.
		kit.Advance(200 * time.Hour)
		now := startOf(t, g.eng, tp("a", 0))
		if now > start+10 {
			t.Errorf("the log started at %d, and now at %d", start, now)
		}
		kit.Advance(300 * time.Hour)
		kit.Eq(t, "log start", startOf(t, g.eng, tp("a", 0)), now)
	})
}

// An idle topic rolls and expires completely, and its offsets continue. Without retention by time or compaction,
// segment.ms rolls it and nothing is lost.
func TestIdleTopicExpires(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		g.topic("a", stream.TopicConfig{Retention: time.Hour, SegmentBytes: 1 << 20})
		g.topic("far", stream.TopicConfig{Retention: time.Hour, SegmentBytes: 1 << 20})
		g.write(tp("a", 0), 10, 0)
		g.writeWith(stream.ProducerConfig{}, tp("far", 0), 10, 0, func(i int, r *stream.Record) {
			r.Timestamp = time.Now().Add(time.Duration(i+1) * 1000 * time.Hour)
		})
		kit.Advance(59 * time.Minute)
		kit.Eq(t, "bounds", g.bounds(tp("a", 0)), [2]int64{0, 10})
		kit.Advance(2 * time.Minute)
		kit.Eq(t, "bounds", g.bounds(tp("a", 0)), [2]int64{10, 10})
		kit.Advance(time.Minute) // how far the modification time may lag
		kit.Eq(t, "bounds with times in the future", g.bounds(tp("far", 0)), [2]int64{10, 10})
		kit.Eq(t, "offset of a time",
			len(kit.Must(g.eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(0), tp("a", 0)))(t)), 0)
		g.write(tp("a", 0), 3, 0)
		kit.Eq(t, "bounds", g.bounds(tp("a", 0)), [2]int64{10, 13})
		rs := readAll(t, g.eng, tp("a", 0))
		kit.Eq(t, "records", len(rs), 3)
		kit.Eq(t, "offset", rs[0].Offset, 10)
		at := kit.Must(g.eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(0), tp("a", 0)))(t)
		kit.Eq(t, "offset of a time", at[tp("a", 0)].Offset, 10)
		g.reopen()
		kit.Eq(t, "bounds", g.bounds(tp("a", 0)), [2]int64{10, 13})
		g.crash(true, 1)
		kit.Eq(t, "bounds", g.bounds(tp("a", 0)), [2]int64{10, 13})
	})
}

// A topic that retention found or left empty is checked again when newer records expire, however few they are.
func TestFewRecordsExpireAgainAndAgain(t *testing.T) {
	kit.Slow(t)
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := tp("a", 0)
		g.topic("a", stream.TopicConfig{Retention: time.Hour, SegmentBytes: 1 << 20})
		kit.Advance(5 * time.Minute)
		for i := range int64(5) {
			g.write(a, 3, 0)
			kit.Advance(59 * time.Minute)
			kit.Eq(t, "bounds", g.bounds(a), [2]int64{3 * i, 3*i + 3})
			kit.Advance(2 * time.Minute)
			kit.Eq(t, "bounds", g.bounds(a), [2]int64{3*i + 3, 3*i + 3})
			switch i {
			case 1:
				g.reopen()
			case 2:
				g.crash(true, 1)
			}
			kit.Advance(time.Duration(i) * 24 * time.Hour)
		}
	})
}

// The first records of a topic expire after their retention of a minute, even if the previous check found the topic
// empty (A11).
func TestFirstRecordsExpireInTime(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		g.topic("a", stream.TopicConfig{Retention: time.Minute, SegmentBytes: 1 << 20})
		kit.Advance(time.Minute)
		for end := int64(3); end < 10; end += 3 {
			g.write(tp("a", 0), 3, 0)
			kit.Advance(2 * time.Minute)
			kit.Eq(t, "bounds", g.bounds(tp("a", 0)), [2]int64{end, end})
		}
	})
}

// A record from the far future does not keep its segment, nor those after it, forever (F8).
func TestFutureTimestampsExpire(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		g.topic("a", stream.TopicConfig{Retention: 2 * time.Hour})
		g.writeWith(stream.ProducerConfig{}, tp("a", 0), 100, time.Minute, func(i int, r *stream.Record) {
			if i%7 == 3 {
				r.Timestamp = time.Now().Add(10 * 365 * 24 * time.Hour)
			}
		})
		kit.Advance(10 * time.Minute)
		kit.Eq(t, "log start", startOf(t, g.eng, tp("a", 0)), 0)
		kit.Advance(70 * time.Minute)
		start := startOf(t, g.eng, tp("a", 0))
		if start < 35 || start > 60 {
			t.Fatalf("the log starts at %d", start)
		}
		kit.Advance(2 * time.Hour)
		kit.Eq(t, "bounds", g.bounds(tp("a", 0)), [2]int64{100, 100})
	})
}

// A second check at the same instant removes nothing more.
func TestSecondLookRemovesNothing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		g.topic("a", stream.TopicConfig{Retention: time.Hour, RetentionBytes: 20_000})
		g.write(tp("a", 0), 300, 10*time.Second)
		for i := range 20 {
			kit.Advance(47 * time.Second)
			// Several segments are too old, or too many, at once.
			g.alter("a", map[string]string{
				"retention.ms": fmt.Sprint(3_600_000 - 170_000*i), "retention.bytes": fmt.Sprint(20_000 - 900*i),
			})
			synctest.Wait()
			start, n := startOf(t, g.eng, tp("a", 0)), len(g.seen.removals())
			for j := range 3 {
				g.alter("a", map[string]string{"max.message.bytes": fmt.Sprint(200_000 + 10*i + j)})
				synctest.Wait()
			}
			kit.Eq(t, "log start", startOf(t, g.eng, tp("a", 0)), start)
			kit.Eq(t, "removals", len(g.seen.removals()), n)
		}
	})
}

// A consumer whose position expires follows its reset policy. Records that it already holds stay intact (B1).
func TestConsumerWhosePositionExpires(t *testing.T) {
	for _, borrow := range []bool{false, true} {
		for _, reset := range []stream.Reset{stream.ResetEarliest, stream.ResetLatest, stream.ResetNone} {
			t.Run(fmt.Sprintf("reset %d borrow %t", reset, borrow), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, g *timedDir) {
					ctx := t.Context()
					g.topic("a", stream.TopicConfig{Retention: time.Hour})
					value := func(i int64) string { return fmt.Sprintf("%040d", i) }
					write := func(first, n int) {
						g.writeWith(stream.ProducerConfig{}, tp("a", 0), n, time.Minute, func(i int, r *stream.Record) {
							r.Value = []byte(value(int64(first + i)))
						})
					}
					write(0, 40)
					c := newConsumer(t, g.eng, stream.ConsumerConfig{Reset: reset, Borrow: borrow, MaxWait: -1})
					kit.Check(t, c.Assign(tp("a", 0)))
					kit.Check(t, c.Seek(tp("a", 0), 3))
					inHand := kit.Must(c.Poll(ctx, 1))(t)
					kit.Eq(t, "offset", inHand[0].Offset, 3)
					write(40, 60)
					kit.Advance(time.Minute)
					start := startOf(t, g.eng, tp("a", 0))
					if start < 15 {
						t.Fatalf("the log starts at %d", start)
					}
					kit.Eq(t, "the record in hand", string(inHand[0].Value), value(3))
					var got []stream.Record
					var err error
					for range 20 { // the rest of the segment that it holds may come first
						if got, err = c.Poll(ctx, 500); err != nil || len(got) == 0 || got[0].Offset >= start {
							break
						}
						for i, r := range got {
							if r.Offset < start && r.Offset != got[0].Offset+int64(i) || string(r.Value) != value(r.Offset) {
								t.Fatalf("offset %d after %d is %s", r.Offset, got[0].Offset, r.Value)
							}
							if r.Offset >= start {
								t.Fatalf("offsets %d and %d in one poll, the log starts at %d", got[0].Offset, r.Offset, start)
							}
						}
					}
					switch reset {
					case stream.ResetEarliest:
						kit.Check(t, err)
						kit.Eq(t, "first offset", got[0].Offset, start)
						kit.Eq(t, "value", string(got[0].Value), value(start))
					case stream.ResetLatest:
						kit.Check(t, err)
						kit.Eq(t, "records", len(got), 0)
						kit.Eq(t, "position", kit.Must(c.Position(tp("a", 0)))(t), 100)
					case stream.ResetNone:
						var pe *stream.PartitionError
						if !errors.Is(err, stream.ErrOffsetOutOfRange) || !errors.As(err, &pe) || pe.TopicPartition != tp("a", 0) {
							t.Fatalf("error %v, %d records", err, len(got))
						}
					}
				})
			})
		}
	}
}

// A committed offset below the log start is still reported. Reading follows the reset policy, and commits continue
// (E3).
func TestCommittedOffsetBelowTheLogStart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		ctx := t.Context()
		g.topic("a", stream.TopicConfig{Retention: time.Hour})
		g.write(tp("a", 0), 20, time.Minute)
		group := stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, ManualCommit: true, MaxWait: -1}
		c := newConsumer(t, g.eng, group)
		kit.Check(t, c.Assign(tp("a", 0)))
		kit.Check(t, c.CommitOffsets(ctx, stream.Offsets{tp("a", 0): {Offset: 5, LeaderEpoch: -1}}))
		kit.Check(t, c.Close(ctx))
		g.write(tp("a", 0), 80, time.Minute)
		for range 3 {
			c = newConsumer(t, g.eng, group)
			kit.Check(t, c.Assign(tp("a", 0)))
			kit.Eq(t, "committed", committed(t, c, tp("a", 0)), 5)
			start := startOf(t, g.eng, tp("a", 0))
			if start <= 5 {
				t.Fatalf("the log starts at %d", start)
			}
			kit.Eq(t, "first record", kit.Must(c.Poll(ctx, 1))(t)[0].Offset, start)
			kit.Check(t, c.Close(ctx))
			g.reopen()
		}
		c = newConsumer(t, g.eng, group)
		kit.Check(t, c.Assign(tp("a", 0)))
		kit.Must(c.Poll(ctx, 7))(t)
		kit.Check(t, c.Commit(ctx))
		kit.Eq(t, "committed", committed(t, c, tp("a", 0)), kit.Must(c.Position(tp("a", 0)))(t))
		kit.Check(t, c.Close(ctx))
	})
}

// A named producer's last sequence survives any removal of all its records, followed by a restart, a crash and a power
// cut (C1).
func TestLastSequenceSurvivesItsRecords(t *testing.T) {
	forms := map[string]struct {
		topic stream.TopicConfig
		end   func(g *timedDir, a stream.TopicPartition)
	}{
		"retention": {
			stream.TopicConfig{Retention: time.Hour}, func(g *timedDir, a stream.TopicPartition) { kit.Advance(2 * time.Hour) },
		},
		"bytes": {stream.TopicConfig{RetentionBytes: 2000}, func(g *timedDir, a stream.TopicPartition) {
			g.write(a, 60, 0)
			kit.Advance(time.Minute)
		}},
		"deletion": {stream.TopicConfig{}, func(g *timedDir, a stream.TopicPartition) {
			kit.Check(g.t, g.eng.Admin().DeleteRecords(g.t.Context(), map[stream.TopicPartition]int64{a: -1}))
		}},
		"compaction": {stream.TopicConfig{
			Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		}, func(g *timedDir, a stream.TopicPartition) {
			// Other producers write the same keys, so the state of the named producer's batches is removed too.
			for range 3 {
				g.writeWith(stream.ProducerConfig{}, a, 60, 0, func(i int, r *stream.Record) { r.Key = fmt.Append(nil, i%5) })
				kit.Advance(10 * time.Minute)
			}
		}},
	}
	stops := map[string]func(g *timedDir, seed uint64){
		"reopen": func(g *timedDir, _ uint64) { g.reopen() },
		"kill":   func(g *timedDir, _ uint64) { g.crash(false, 0) },
		"cut":    func(g *timedDir, seed uint64) { g.crash(true, seed) },
		"none":   func(g *timedDir, _ uint64) {},
	}
	for name, form := range forms {
		for stop, again := range stops {
			t.Run(name+" and "+stop, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, g *timedDir) {
					a := tp("a", 0)
					g.topic("a", form.topic)
					for round := range kit.Size[int64](2, 4) {
						if round > 0 {
							p := newProducer(t, g.eng, stream.ProducerConfig{Name: "n"})
							kit.Eq(t, "last sequence", kit.Must(p.LastSequence(t.Context(), a))(t), 30*round)
							rc := kit.Must(p.ProduceSync(t.Context(),
								&stream.Record{Topic: "a", Key: []byte("0"), Sequence: 30 * round}))(t)
							kit.Eq(t, "duplicate", rc.Duplicate, true)
							kit.Check(t, p.Close(t.Context()))
						}
						g.writeWith(stream.ProducerConfig{Name: "n"}, a, 30, time.Second, func(i int, r *stream.Record) {
							r.Key, r.Sequence = fmt.Append(nil, i%5), 30*round+int64(i)+1
						})
						if round == 2 {
							again(g, uint64(round)+20) // while its records exist
						}
						form.end(g, a)
						if form.topic.Cleanup == stream.CleanupDelete && startOf(t, g.eng, a) < endOf(t, g.eng, a)-60 {
							t.Fatalf("records are left: %v", g.bounds(a))
						}
						again(g, uint64(round))
						if round == 1 {
							again(g, 9)
						}
					}
				})
			})
		}
	}
}

// An unnamed producer that outlives its records still appends once and in order. A fenced named producer stays fenced
// (C1).
func TestProducersLiveThroughRetention(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		ctx, a := t.Context(), tp("a", 0)
		g.topic("a", stream.TopicConfig{Retention: time.Hour})
		plain := newProducer(t, g.eng, stream.ProducerConfig{})
		old := newProducer(t, g.eng, stream.ProducerConfig{Name: "n"})
		kit.Must(old.ProduceSync(ctx, &stream.Record{Topic: "a", Sequence: 1}))(t)
		named := newProducer(t, g.eng, stream.ProducerConfig{Name: "n"})
		at := int64(1)
		for round := range int64(5) {
			for i := range int64(20) {
				rc := kit.Must(plain.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("plain")}))(t)
				kit.Eq(t, "offset", rc.Offset, at)
				rc = kit.Must(named.ProduceSync(ctx, &stream.Record{
					Topic: "a", Value: []byte("named"), Sequence: 2 + 20*round + i,
				}))(t)
				kit.Eq(t, "offset", rc.Offset, at+1)
				at += 2
			}
			kit.Advance(2 * time.Hour)
			kit.Eq(t, "bounds", g.bounds(a), [2]int64{at, at})
			if _, err := old.ProduceSync(ctx, &stream.Record{Topic: "a", Sequence: 500}); !errors.Is(err, stream.ErrFenced) {
				t.Fatalf("the older instance got %v", err)
			}
		}
	})
}

// The log start moves only if it can be made durable. Retention removes nothing while the store fails, and catches up
// when it recovers (A11).
func TestRetentionWhileTheStoreFails(t *testing.T) {
	kit.Slow(t)
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := tp("a", 0)
		g.topic("a", stream.TopicConfig{Retention: time.Hour})
		g.write(a, 50, time.Minute)
		files := g.segmentsOf(a)
		g.sim().Inject(func(op vfs.Op) error {
			if op.Kind != vfs.OpRead && op.Kind != vfs.OpWindow && strings.Contains(op.Name, "/meta/") {
				return errors.New("injected")
			}
			return nil
		})
		kit.Advance(2 * time.Hour)
		kit.Eq(t, "log start", startOf(t, g.eng, a), 0)
		kit.Eq(t, "records", len(readAll(t, g.eng, a)), 50)
		if n := g.segmentsOf(a); n < files {
			t.Fatalf("%d of %d segments are left", n, files)
		}
		g.sim().Inject(nil)
		kit.Advance(time.Hour)
		kit.Eq(t, "bounds", g.bounds(a), [2]int64{50, 50})
		g.seen.failed = nil
	})
}
