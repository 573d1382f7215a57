package engine_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// Retention is off by default. Nothing expires in years, and the cleaner reads neither the clock nor the disk.
func TestNothingExpiresUnasked(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("a", stream.TopicConfig{})
		g.Topic("b", stream.TopicConfig{Config: map[string]string{"retention.ms": "-1", "retention.bytes": "-1"}})
		g.Write(rig.TP("a", 0), 100, 0)
		g.Write(rig.TP("b", 0), 100, 0)
		kit.Advance(time.Hour) // background syncs
		asks, ops := g.Asks.Load(), g.Sim().Ops()
		_, files := rig.LogBytes(t, g.FS, "/data", rig.TP("a", 0))
		kit.Advance(3 * 365 * 24 * time.Hour)
		if files < 5 {
			t.Fatalf("%d segments", files)
		}
		kit.Eq(t, "looks at the clock", g.Asks.Load()-asks, 0)
		kit.Eq(t, "operations on the disk", g.Sim().Ops()-ops, 0)
		for _, name := range []string{"a", "b"} {
			kit.Eq(t, "bounds", g.Bounds(rig.TP(name, 0)), [2]int64{0, 100})
		}
		kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, rig.TP("a", 0))), 100)
		kit.Eq(t, "events", g.Seen.Removals(), nil)

		// The cleaner checks the topic only while it has a policy.
		g.Alter("a", map[string]string{"retention.ms": "999999999999"})
		kit.Advance(time.Hour)
		if g.Asks.Load() < asks+100 {
			t.Error("the cleaner does not check a topic with a policy")
		}
		g.Alter("a", nil, "retention.ms")
		kit.Advance(time.Hour)
		asks = g.Asks.Load()
		kit.Advance(1000 * time.Hour)
		kit.Eq(t, "looks at the clock", g.Asks.Load()-asks, 0)
	})
}

// Retention by time promptly removes every fully expired segment, and none that has an unexpired record (A11, F8).
func TestRetentionByTime(t *testing.T) {
	kit.Slow(t)
	for _, retention := range []time.Duration{10 * time.Minute, time.Hour, 26 * time.Hour} {
		t.Run(retention.String(), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				g.Topic("a", stream.TopicConfig{Retention: retention, Partitions: 2})
				g.Topic("keep", stream.TopicConfig{})
				g.Write(rig.TP("keep", 0), 50, 0)
				begin := time.Now()
				apart := retention / 40
				var start int64
				var times []time.Time
				for range 25 {
					g.WriteWith(stream.ProducerConfig{}, rig.TP("a", 1), 8, apart, func(int, *stream.Record) {
						times = append(times, time.Now())
					})
					kit.Advance(31 * time.Second)
					now := g.Bounds(rig.TP("a", 1))[0]
					if now < start {
						t.Fatalf("log start went back from %d to %d", start, now)
					}
					start = now
					first := kit.Must(g.Eng.Admin().OffsetsForTime(t.Context(),
						time.Now().Add(-retention-35*time.Second-12*apart), rig.TP("a", 1)))(t)
					if o := first[rig.TP("a", 1)].Offset; o > start {
						t.Fatalf("after %v offset %d is the first that may be there, the log starts at %d", time.Since(begin), o, start)
					}
					if start > 0 {
						if age := time.Since(times[start-1]); age < retention {
							t.Fatalf("offset %d was %v old at most", start-1, age)
						}
					}
					rs := rig.ReadAll(t, g.Eng, rig.TP("a", 1))
					kit.Eq(t, "first record", rs[0].Offset, start)
					kit.Eq(t, "records", int64(len(rs)), rig.EndOf(t, g.Eng, rig.TP("a", 1))-start)
					if age := time.Since(rs[0].Timestamp); start > 0 && age > retention+35*time.Second+13*apart {
						t.Fatalf("the first record is %v old", age)
					}
				}
				if start < 100 {
					t.Fatalf("the log starts at %d: too little has gone", start)
				}
				kit.Eq(t, "the other topic", g.Bounds(rig.TP("keep", 0)), [2]int64{0, 50})
			})
		})
	}
}

// Retention deletes the files and reports the segments, bytes and new log start, in order.
func TestExpiredEvents(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("a", stream.TopicConfig{Retention: time.Hour})
		g.Write(rig.TP("a", 0), 100, time.Minute)
		before, files := rig.LogBytes(t, g.FS, "/data", rig.TP("a", 0))
		gone := int64(0)
		for _, r := range g.Seen.Removals() {
			gone += r.Segments
		}
		if gone == 0 || files < 3 {
			t.Fatalf("%d segments have gone, %d are there", gone, files)
		}
		g.Seen.Mu.Lock()
		g.Seen.Removed = nil
		g.Seen.Mu.Unlock()
		kit.Advance(30 * time.Minute)
		var segments, bytes, start int64
		for _, r := range g.Seen.Removals() {
			kit.Eq(t, "partition", r.TP, rig.TP("a", 0))
			if r.Segments < 1 || r.Bytes < 1 || r.LogStart <= start {
				t.Errorf("event %+v after log start %d", r, start)
			}
			segments, bytes, start = segments+r.Segments, bytes+r.Bytes, r.LogStart
		}
		after, left := rig.LogBytes(t, g.FS, "/data", rig.TP("a", 0))
		kit.Eq(t, "log start", rig.StartOf(t, g.Eng, rig.TP("a", 0)), start)
		kit.Eq(t, "segments", int64(files-left), segments)
		kit.Eq(t, "bytes", before-after, bytes)
	})
}

// Retention by size keeps the log at or above the limit, by less than one segment.
func TestRetentionByBytes(t *testing.T) {
	kit.Slow(t)
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		const keep = 5000
		g.Topic("a", stream.TopicConfig{RetentionBytes: keep})
		var start int64
		for i := range 30 {
			g.Write(rig.TP("a", 0), 20, 0)
			kit.Advance(time.Minute)
			// Space reserved for the active segment does not count.
			var size int64
			for _, r := range rig.ReadAll(t, g.Eng, rig.TP("a", 0)) {
				size += 61 + int64(len(r.Value)) + 8
			}
			if i > 4 && (size < keep-100 || size > keep+2048) {
				t.Fatalf("the log has about %d bytes", size)
			}
			now := rig.StartOf(t, g.Eng, rig.TP("a", 0))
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
		now := rig.StartOf(t, g.Eng, rig.TP("a", 0))
		if now > start+10 {
			t.Errorf("the log started at %d, and now at %d", start, now)
		}
		kit.Advance(300 * time.Hour)
		kit.Eq(t, "log start", rig.StartOf(t, g.Eng, rig.TP("a", 0)), now)
	})
}

// An idle topic rolls and expires completely, and its offsets continue. Without retention by time or compaction,
// segment.ms rolls it and nothing is lost.
func TestIdleTopicExpires(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("a", stream.TopicConfig{Retention: time.Hour, SegmentBytes: 1 << 20})
		g.Topic("far", stream.TopicConfig{Retention: time.Hour, SegmentBytes: 1 << 20})
		g.Write(rig.TP("a", 0), 10, 0)
		g.WriteWith(stream.ProducerConfig{}, rig.TP("far", 0), 10, 0, func(i int, r *stream.Record) {
			r.Timestamp = time.Now().Add(time.Duration(i+1) * 1000 * time.Hour)
		})
		kit.Advance(59 * time.Minute)
		kit.Eq(t, "bounds", g.Bounds(rig.TP("a", 0)), [2]int64{0, 10})
		kit.Advance(2 * time.Minute)
		kit.Eq(t, "bounds", g.Bounds(rig.TP("a", 0)), [2]int64{10, 10})
		kit.Advance(time.Minute) // how far the modification time may lag
		kit.Eq(t, "bounds with times in the future", g.Bounds(rig.TP("far", 0)), [2]int64{10, 10})
		kit.Eq(t, "offset of a time",
			len(kit.Must(g.Eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(0), rig.TP("a", 0)))(t)), 0)
		g.Write(rig.TP("a", 0), 3, 0)
		kit.Eq(t, "bounds", g.Bounds(rig.TP("a", 0)), [2]int64{10, 13})
		rs := rig.ReadAll(t, g.Eng, rig.TP("a", 0))
		kit.Eq(t, "records", len(rs), 3)
		kit.Eq(t, "offset", rs[0].Offset, 10)
		at := kit.Must(g.Eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(0), rig.TP("a", 0)))(t)
		kit.Eq(t, "offset of a time", at[rig.TP("a", 0)].Offset, 10)
		g.Reopen()
		kit.Eq(t, "bounds", g.Bounds(rig.TP("a", 0)), [2]int64{10, 13})
		g.Crash(true, 1)
		kit.Eq(t, "bounds", g.Bounds(rig.TP("a", 0)), [2]int64{10, 13})
	})
}

// A topic that retention found or left empty is checked again when newer records expire, however few they are.
func TestFewRecordsExpireAgainAndAgain(t *testing.T) {
	kit.Slow(t)
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{Retention: time.Hour, SegmentBytes: 1 << 20})
		kit.Advance(5 * time.Minute)
		for i := range int64(5) {
			g.Write(a, 3, 0)
			kit.Advance(59 * time.Minute)
			kit.Eq(t, "bounds", g.Bounds(a), [2]int64{3 * i, 3*i + 3})
			kit.Advance(2 * time.Minute)
			kit.Eq(t, "bounds", g.Bounds(a), [2]int64{3*i + 3, 3*i + 3})
			switch i {
			case 1:
				g.Reopen()
			case 2:
				g.Crash(true, 1)
			}
			kit.Advance(time.Duration(i) * 24 * time.Hour)
		}
	})
}

// The first records of a topic expire after their retention of a minute, even if the previous check found the topic
// empty (A11).
func TestFirstRecordsExpireInTime(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("a", stream.TopicConfig{Retention: time.Minute, SegmentBytes: 1 << 20})
		kit.Advance(time.Minute)
		for end := int64(3); end < 10; end += 3 {
			g.Write(rig.TP("a", 0), 3, 0)
			kit.Advance(2 * time.Minute)
			kit.Eq(t, "bounds", g.Bounds(rig.TP("a", 0)), [2]int64{end, end})
		}
	})
}

// A record from the far future does not keep its segment, nor those after it, forever (F8).
func TestFutureTimestampsExpire(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("a", stream.TopicConfig{Retention: 2 * time.Hour})
		g.WriteWith(stream.ProducerConfig{}, rig.TP("a", 0), 100, time.Minute, func(i int, r *stream.Record) {
			if i%7 == 3 {
				r.Timestamp = time.Now().Add(10 * 365 * 24 * time.Hour)
			}
		})
		kit.Advance(10 * time.Minute)
		kit.Eq(t, "log start", rig.StartOf(t, g.Eng, rig.TP("a", 0)), 0)
		kit.Advance(70 * time.Minute)
		start := rig.StartOf(t, g.Eng, rig.TP("a", 0))
		if start < 35 || start > 60 {
			t.Fatalf("the log starts at %d", start)
		}
		kit.Advance(2 * time.Hour)
		kit.Eq(t, "bounds", g.Bounds(rig.TP("a", 0)), [2]int64{100, 100})
	})
}

// A second check at the same instant removes nothing more.
func TestSecondLookRemovesNothing(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("a", stream.TopicConfig{Retention: time.Hour, RetentionBytes: 20_000})
		g.Write(rig.TP("a", 0), 300, 10*time.Second)
		for i := range 20 {
			kit.Advance(47 * time.Second)
			// Several segments are too old, or too many, at once.
			g.Alter("a", map[string]string{
				"retention.ms": fmt.Sprint(3_600_000 - 170_000*i), "retention.bytes": fmt.Sprint(20_000 - 900*i),
			})
			synctest.Wait()
			start, n := rig.StartOf(t, g.Eng, rig.TP("a", 0)), len(g.Seen.Removals())
			for j := range 3 {
				g.Alter("a", map[string]string{"max.message.bytes": fmt.Sprint(200_000 + 10*i + j)})
				synctest.Wait()
			}
			kit.Eq(t, "log start", rig.StartOf(t, g.Eng, rig.TP("a", 0)), start)
			kit.Eq(t, "removals", len(g.Seen.Removals()), n)
		}
	})
}

// A consumer whose position expires follows its reset policy. Records that it already holds stay intact (B1).
func TestConsumerWhosePositionExpires(t *testing.T) {
	for _, borrow := range []bool{false, true} {
		for _, reset := range []stream.Reset{stream.ResetEarliest, stream.ResetLatest, stream.ResetNone} {
			t.Run(fmt.Sprintf("reset %d borrow %t", reset, borrow), func(t *testing.T) {
				rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
					ctx := t.Context()
					g.Topic("a", stream.TopicConfig{Retention: time.Hour})
					value := func(i int64) string { return fmt.Sprintf("%040d", i) }
					write := func(first, n int) {
						g.WriteWith(stream.ProducerConfig{}, rig.TP("a", 0), n, time.Minute, func(i int, r *stream.Record) {
							r.Value = []byte(value(int64(first + i)))
						})
					}
					write(0, 40)
					c := rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{Reset: reset, Borrow: borrow, MaxWait: -1})
					kit.Check(t, c.Assign(rig.TP("a", 0)))
					kit.Check(t, c.Seek(rig.TP("a", 0), 3))
					inHand := kit.Must(c.Poll(ctx, 1))(t)
					kit.Eq(t, "offset", inHand[0].Offset, 3)
					write(40, 60)
					kit.Advance(time.Minute)
					start := rig.StartOf(t, g.Eng, rig.TP("a", 0))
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
						kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), 100)
					case stream.ResetNone:
						var pe *stream.PartitionError
						if !errors.Is(err, stream.ErrOffsetOutOfRange) || !errors.As(err, &pe) || pe.TopicPartition != rig.TP("a", 0) {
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
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx := t.Context()
		g.Topic("a", stream.TopicConfig{Retention: time.Hour})
		g.Write(rig.TP("a", 0), 20, time.Minute)
		group := stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, ManualCommit: true, MaxWait: -1}
		c := rig.NewConsumer(t, g.Eng, group)
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		kit.Check(t, c.CommitOffsets(ctx, stream.Offsets{rig.TP("a", 0): {Offset: 5, LeaderEpoch: -1}}))
		kit.Check(t, c.Close(ctx))
		g.Write(rig.TP("a", 0), 80, time.Minute)
		for range 3 {
			c = rig.NewConsumer(t, g.Eng, group)
			kit.Check(t, c.Assign(rig.TP("a", 0)))
			kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 5)
			start := rig.StartOf(t, g.Eng, rig.TP("a", 0))
			if start <= 5 {
				t.Fatalf("the log starts at %d", start)
			}
			kit.Eq(t, "first record", kit.Must(c.Poll(ctx, 1))(t)[0].Offset, start)
			kit.Check(t, c.Close(ctx))
			g.Reopen()
		}
		c = rig.NewConsumer(t, g.Eng, group)
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		kit.Must(c.Poll(ctx, 7))(t)
		kit.Check(t, c.Commit(ctx))
		kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), kit.Must(c.Position(rig.TP("a", 0)))(t))
		kit.Check(t, c.Close(ctx))
	})
}

// A named producer's last sequence survives any removal of all its records, followed by a restart, a crash and a power
// cut (C1).
func TestLastSequenceSurvivesItsRecords(t *testing.T) {
	kit.Slow(t)
	forms := map[string]struct {
		topic stream.TopicConfig
		end   func(g *rig.TimedDir, a stream.TopicPartition)
	}{
		"retention": {
			stream.TopicConfig{Retention: time.Hour}, func(g *rig.TimedDir, a stream.TopicPartition) { kit.Advance(2 * time.Hour) },
		},
		"bytes": {stream.TopicConfig{RetentionBytes: 2000}, func(g *rig.TimedDir, a stream.TopicPartition) {
			g.Write(a, 60, 0)
			kit.Advance(time.Minute)
		}},
		"deletion": {stream.TopicConfig{}, func(g *rig.TimedDir, a stream.TopicPartition) {
			kit.Check(g.T, g.Eng.Admin().DeleteRecords(g.T.Context(), map[stream.TopicPartition]int64{a: -1}))
		}},
		"compaction": {stream.TopicConfig{
			Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		}, func(g *rig.TimedDir, a stream.TopicPartition) {
			// Other producers write the same keys, so the state of the named producer's batches is removed too.
			for range 3 {
				g.WriteWith(stream.ProducerConfig{}, a, 60, 0, func(i int, r *stream.Record) { r.Key = fmt.Append(nil, i%5) })
				kit.Advance(10 * time.Minute)
			}
		}},
	}
	stops := map[string]func(g *rig.TimedDir, seed uint64){
		"reopen": func(g *rig.TimedDir, _ uint64) { g.Reopen() },
		"kill":   func(g *rig.TimedDir, _ uint64) { g.Crash(false, 0) },
		"cut":    func(g *rig.TimedDir, seed uint64) { g.Crash(true, seed) },
		"none":   func(g *rig.TimedDir, _ uint64) {},
	}
	for name, form := range forms {
		for stop, again := range stops {
			t.Run(name+" and "+stop, func(t *testing.T) {
				rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
					a := rig.TP("a", 0)
					g.Topic("a", form.topic)
					for round := range kit.Size[int64](2, 4) {
						if round > 0 {
							p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Name: "n"})
							kit.Eq(t, "last sequence", kit.Must(p.LastSequence(t.Context(), a))(t), 30*round)
							rc := kit.Must(p.ProduceSync(t.Context(),
								&stream.Record{Topic: "a", Key: []byte("0"), Sequence: 30 * round}))(t)
							kit.Eq(t, "duplicate", rc.Duplicate, true)
							kit.Check(t, p.Close(t.Context()))
						}
						g.WriteWith(stream.ProducerConfig{Name: "n"}, a, 30, time.Second, func(i int, r *stream.Record) {
							r.Key, r.Sequence = fmt.Append(nil, i%5), 30*round+int64(i)+1
						})
						if round == 2 {
							again(g, uint64(round)+20) // while its records exist
						}
						form.end(g, a)
						if form.topic.Cleanup == stream.CleanupDelete && rig.StartOf(t, g.Eng, a) < rig.EndOf(t, g.Eng, a)-60 {
							t.Fatalf("records are left: %v", g.Bounds(a))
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
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx, a := t.Context(), rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{Retention: time.Hour})
		plain := rig.NewProducer(t, g.Eng, stream.ProducerConfig{})
		old := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Name: "n"})
		kit.Must(old.ProduceSync(ctx, &stream.Record{Topic: "a", Sequence: 1}))(t)
		named := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Name: "n"})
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
			kit.Eq(t, "bounds", g.Bounds(a), [2]int64{at, at})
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
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{Retention: time.Hour})
		g.Write(a, 50, time.Minute)
		files := g.SegmentsOf(a)
		g.Sim().Inject(func(op vfs.Op) error {
			if op.Kind != vfs.OpRead && op.Kind != vfs.OpWindow && strings.Contains(op.Name, "/meta/") {
				return errors.New("injected")
			}
			return nil
		})
		kit.Advance(2 * time.Hour)
		kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), 0)
		kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, a)), 50)
		if n := g.SegmentsOf(a); n < files {
			t.Fatalf("%d of %d segments are left", n, files)
		}
		g.Sim().Inject(nil)
		kit.Advance(time.Hour)
		kit.Eq(t, "bounds", g.Bounds(a), [2]int64{50, 50})
		g.Seen.Failed = nil
	})
}
