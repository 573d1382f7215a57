package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// For any damage to records, readers get one CorruptError with the partition, offsets, file and position, and all other
// records. Appends and the other partition are unaffected. SkipCorrupt clears the error durably (F7, A8).
func TestDamagedRecords(t *testing.T) {
	kit.Slow(t)
	forms := map[string]struct {
		from, to int64 // offsets
		damage   func(w *rig.DamagedDir, a stream.TopicPartition)
	}{
		"a flipped byte": {37, 38, func(w *rig.DamagedDir, a stream.TopicPartition) {
			b := w.Batch(a, 37)
			w.Flip(b.File, b.Pos+b.Size-2)
		}},
		"a header":  {37, 38, func(w *rig.DamagedDir, a stream.TopicPartition) { b := w.Batch(a, 37); w.Flip(b.File, b.Pos+20) }},
		"a length":  {37, 38, func(w *rig.DamagedDir, a stream.TopicPartition) { b := w.Batch(a, 37); w.Flip(b.File, b.Pos+11) }},
		"an offset": {37, 38, func(w *rig.DamagedDir, a stream.TopicPartition) { b := w.Batch(a, 37); w.Flip(b.File, b.Pos+7) }},
		"the first of a segment": {-1, -1, func(w *rig.DamagedDir, a stream.TopicPartition) {
			for _, b := range w.Batches(a) {
				if b.Pos == 0 && b.Base > 20 {
					w.Flip(b.File, 30)
					return
				}
			}
		}},
		"zeros over three": {30, 33, func(w *rig.DamagedDir, a stream.TopicPartition) {
			x, y := w.Batch(a, 30), w.Batch(a, 32)
			w.Zero(x.File, x.Pos+1, y.Pos+20-x.Pos)
		}},
		"a segment of zeros": {-1, -1, func(w *rig.DamagedDir, a stream.TopicPartition) {
			f := w.Files(a, ".log")[2]
			w.Change(f, func(b []byte) []byte { clear(b); return b })
		}},
		"a segment cut short": {-1, -1, func(w *rig.DamagedDir, a stream.TopicPartition) {
			w.Change(w.Files(a, ".log")[2], func(b []byte) []byte { return b[:len(b)/2] })
		}},
		"an empty segment": {-1, -1, func(w *rig.DamagedDir, a stream.TopicPartition) {
			kit.Check(w.T, os.Truncate(w.Files(a, ".log")[2], 0))
		}},
		"a segment that is gone": {-1, -1, func(w *rig.DamagedDir, a stream.TopicPartition) {
			kit.Check(w.T, os.Remove(w.Files(a, ".log")[2]))
		}},
	}
	for name, form := range forms {
		t.Run(name, func(t *testing.T) {
			w := rig.NewDamagedDir(t)
			eng := w.Open()
			rig.CreateWithSmallSegments(t, eng, "a", 2)
			a, b := rig.TP("a", 0), rig.TP("a", 1)
			w.Write(a, 0, 100)
			w.Write(b, 0, 30)
			w.Close()
			was := w.Batches(a)
			form.damage(w, a)
			eng = w.Open()
			// Only records that were removed from the files may be missing.
			got := w.Read(a)
			if len(got.Errs) == 0 {
				t.Fatal("the damage is not reported")
			}
			from, to := got.Errs[0].From, got.Errs[len(got.Errs)-1].To
			if form.from >= 0 {
				kit.Eq(t, "damaged offsets", [2]int64{from, to}, [2]int64{form.from, form.to})
			} else if to-from > 16 || from < 10 {
				t.Fatalf("damaged are [%d,%d)", from, to)
			}
			kit.Eq(t, "records", got.Values, without(100, int(from), int(to)))
			next := from
			for _, e := range got.Errs {
				kit.Eq(t, "partition", e.TopicPartition, a)
				kit.Eq(t, "offset", e.From, next)
				next = e.To
			}
			for _, p := range was {
				if p.Base == from && name != "a segment that is gone" {
					kit.Eq(t, "place", rig.WithoutReason(got.Errs[0]),
						rig.WithoutReason(&stream.CorruptError{
							TopicPartition: a, From: from, To: got.Errs[0].To, File: p.File, Pos: p.Pos,
						}))
				}
			}
			again := w.Read(a)
			kit.Eq(t, "records read again", again.Values, got.Values)
			kit.Eq(t, "errors", len(again.Errs), len(got.Errs))
			kit.Eq(t, "events", len(w.Seen.Damages()), len(got.Errs))
			h := kit.Must(eng.Admin().Health(t.Context(), a, b))(t)
			kit.Eq(t, "states", []stream.PartitionState{h[0].State, h[1].State},
				[]stream.PartitionState{stream.PartitionDamaged, stream.PartitionOK})
			kit.Eq(t, "the other partition", w.Read(b).Values, rig.Numbers(0, 30))
			w.Write(a, 100, 105)
			w.Write(b, 30, 35)
			kit.Eq(t, "end", rig.EndOf(t, eng, a), 105)

			// Skipping half of the range is not enough.
			kit.Is(t, eng.SkipCorrupt(t.Context(), a, to, from), stream.ErrOffsetOutOfRange)
			kit.Is(t, eng.SkipCorrupt(t.Context(), a, from, from), stream.ErrOffsetOutOfRange)
			kit.Is(t, eng.SkipCorrupt(t.Context(), a, -1, to), stream.ErrOffsetOutOfRange)
			if to-from > 1 && len(got.Errs) == 1 {
				kit.Check(t, eng.SkipCorrupt(t.Context(), a, from, from+1))
				if len(w.Read(a).Errs) == 0 {
					t.Error("half of the damage was given up, and the rest is not reported")
				}
			}
			kit.Check(t, eng.SkipCorrupt(t.Context(), a, from, to))
			kit.Check(t, eng.SkipCorrupt(t.Context(), a, from, to))
			for range 2 {
				now := w.Read(a)
				kit.Eq(t, "records", now.Values, append(without(100, int(from), int(to)), rig.Numbers(100, 105)...))
				kit.Eq(t, "errors", len(now.Errs), 0)
				eng = w.Reopen()
			}
			w.Write(a, 105, 107)
			kit.Eq(t, "end", rig.EndOf(t, eng, a), 107)
		})
	}
}

// A consumer resumes a damaged partition by itself after SkipCorrupt: with Poll, with Records and in a group. Its
// position has not moved, and other partitions continue meanwhile.
func TestSkipCorruptResumesConsumers(t *testing.T) {
	for _, borrow := range []bool{false, true} {
		t.Run(fmt.Sprint("borrow ", borrow), func(t *testing.T) {
			w := rig.NewDamagedDir(t)
			eng := w.Open()
			rig.CreateWithSmallSegments(t, eng, "a", 2)
			a, b := rig.TP("a", 0), rig.TP("a", 1)
			w.Write(a, 0, 60)
			w.Write(b, 0, 5)
			w.Close()
			at := w.Batch(a, 33)
			w.Flip(at.File, at.Pos+at.Size-1)
			eng = w.Open()
			ctx := t.Context()

			polls := rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", Reset: stream.ResetEarliest, Borrow: borrow, ManualCommit: true,
			})
			kit.Check(t, polls.Assign(a, b))
			var mine []string
			var failed error
			for range 300 {
				rs, err := polls.Poll(ctx, 7)
				if err != nil {
					if failed != nil {
						t.Fatalf("told twice: %v", err)
					}
					failed = err
				}
				for _, r := range rs {
					if r.Partition == 0 {
						mine = append(mine, string(r.Value))
					}
				}
			}
			var pe *stream.PartitionError
			if !errors.As(failed, &pe) {
				t.Fatalf("error %v", failed)
			}
			kit.Eq(t, "error", rig.WithoutReason(w.Corrupt(failed)),
				rig.WithoutReason(&stream.CorruptError{TopicPartition: a, From: 33, To: 34, File: at.File, Pos: at.Pos}))
			kit.Eq(t, "where", []any{pe.TopicPartition, pe.Offset}, []any{a, int64(33)})
			kit.Eq(t, "position", kit.Must(polls.Position(a))(t), 33)
			kit.Eq(t, "paused", polls.Paused(), []stream.TopicPartition{a})
			kit.Eq(t, "records", mine, rig.Numbers(0, 33))
			kit.Check(t, polls.Commit(ctx))
			kit.Eq(t, "committed", rig.Committed(t, polls, a), 33)

			// The loop continues with the other partition, and with this one once the damage is skipped.
			ranges := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: borrow, MaxWait: rig.Forever})
			kit.Check(t, ranges.Assign(a, b))
			type step struct {
				r   stream.Record
				err error
			}
			steps := make(chan step)
			rctx, cancel := context.WithCancel(ctx)
			defer cancel()
			go func() {
				defer close(steps)
				for r, err := range ranges.Records(rctx) {
					r.Value = append([]byte{}, r.Value...)
					select {
					case steps <- step{r, err}:
					case <-rctx.Done():
						return
					}
				}
			}()
			var ranged []string
			told := 0
			for len(ranged) < 33+5 || told == 0 {
				s := <-steps
				if s.err != nil {
					told++
					kit.Eq(t, "error", w.Corrupt(s.err).From, 33)
					continue
				}
				ranged = append(ranged, string(s.r.Value))
			}
			kit.Check(t, eng.SkipCorrupt(ctx, a, 33, 34))
			kit.Eq(t, "paused", len(polls.Paused()), 0)
			ranged = nil
			for len(ranged) < 26 {
				s := <-steps
				kit.Check(t, s.err)
				ranged = append(ranged, string(s.r.Value))
			}
			kit.Eq(t, "records of the range", ranged, rig.Numbers(34, 60))
			cancel()
			for range steps {
			}

			mine = nil
			for range 100 {
				mine = append(mine, rig.Values(kit.Must(polls.Poll(ctx, 7))(t))...)
			}
			kit.Eq(t, "records", mine, rig.Numbers(34, 60))
			kit.Check(t, polls.Close(ctx))
			kit.Check(t, ranges.Close(ctx))
			kit.Eq(t, "events", len(w.Seen.Damages()), 1)
		})
	}
}

// A log with a lost tail refuses reads and writes and reports the missing offsets. After SkipCorrupt it continues after
// them, so no offset is assigned twice (A8, A5).
func TestLostEnd(t *testing.T) {
	kit.Slow(t)
	forms := map[string]func(w *rig.DamagedDir, a stream.TopicPartition){
		"cut": func(w *rig.DamagedDir, a stream.TopicPartition) {
			b := w.Batch(a, 101)
			kit.Check(w.T, os.Truncate(b.File, b.Pos+3))
		},
		"gone": func(w *rig.DamagedDir, a stream.TopicPartition) {
			f := w.Files(a, ".log")
			kit.Check(w.T, os.Remove(f[len(f)-1]))
		},
		"two gone": func(w *rig.DamagedDir, a stream.TopicPartition) {
			f := w.Files(a, ".log")
			kit.Check(w.T, os.Remove(f[len(f)-1]))
			kit.Check(w.T, os.Remove(f[len(f)-2]))
		},
		"all gone": func(w *rig.DamagedDir, a stream.TopicPartition) { kit.Check(w.T, os.RemoveAll(w.Path(a, ""))) },
		"zeroed": func(w *rig.DamagedDir, a stream.TopicPartition) {
			b := w.Batch(a, 101)
			s, _ := os.Stat(b.File)
			w.Zero(b.File, b.Pos, s.Size()-b.Pos)
		},
		"empty": func(w *rig.DamagedDir, a stream.TopicPartition) {
			f := w.Files(a, ".log")
			kit.Check(w.T, os.Truncate(f[len(f)-1], 0))
		},
		"half a byte": func(w *rig.DamagedDir, a stream.TopicPartition) {
			b := w.Batch(a, 104)
			kit.Check(w.T, os.Truncate(b.File, b.Pos+b.Size-1))
		},
	}
	for name, damage := range forms {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			w := rig.NewDamagedDir(t)
			eng := w.Open()
			rig.CreateWithSmallSegments(t, eng, "a", 2)
			a, b := rig.TP("a", 0), rig.TP("a", 1)
			w.Write(a, 0, 105)
			w.Write(b, 0, 10)
			named := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Partitioner: stream.ManualPartitioner()})
			kit.Must(named.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1, Sequence: 3}))(t)
			w.Close()
			damage(w, a)
			bytes := map[string]string{}
			for _, f := range w.Files(a, ".log") {
				bytes[f] = string(kit.Must(os.ReadFile(f))(t))
			}
			eng = w.Open()
			_, err := eng.Admin().EndOffsets(ctx, a)
			lost := w.Corrupt(err)
			if lost.TopicPartition != a || lost.To != 105 || lost.From > 104 || lost.File == "" {
				t.Fatalf("the error says %v", lost)
			}
			kept := lost.From
			switch name {
			case "cut", "zeroed":
				kit.Eq(t, "the end", kept, 101)
			case "half a byte":
				kit.Eq(t, "the end", kept, 104)
			case "all gone":
				kit.Eq(t, "the end", kept, 0)
			}
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			_, err = p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")})
			kit.Is(t, err, stream.ErrCorrupt)
			if errors.Is(err, stream.ErrOutcomeUnknown) {
				t.Errorf("nothing was appended, and the error is %v", err)
			}
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
			kit.Check(t, c.Assign(a, b))
			var other, got []string
			var failed error
			for range 20 {
				rs, err := c.Poll(ctx, 0)
				other = append(other, rig.Values(rs)...)
				failed = errors.Join(failed, err)
			}
			w.Corrupt(failed)
			kit.Eq(t, "the other partition", other, append(rig.Numbers(0, 10), ""))
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1}))(t)

			for _, f := range w.Files(a, ".log") {
				if b := string(kit.Must(os.ReadFile(f))(t)); b != bytes[f] {
					t.Errorf("%s had %d bytes, and has %d", f, len(bytes[f]), len(b))
				}
			}

			// A partial skip changes nothing.
			err = eng.SkipCorrupt(ctx, a, kept, 104)
			if kept < 104 {
				kit.Is(t, err, stream.ErrCorrupt)
				_, err = eng.Admin().EndOffsets(ctx, a)
				kit.Is(t, err, stream.ErrCorrupt)
			}
			kit.Check(t, eng.SkipCorrupt(ctx, a, kept, 105))
			kit.Eq(t, "end", rig.EndOf(t, eng, a), 105)
			rc := kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")}))(t)
			kit.Eq(t, "offset", rc.Offset, 105)
			for range 20 {
				got = append(got, rig.Values(kit.Must(c.Poll(ctx, 0))(t))...)
			}
			want := append(append([]string{""}, rig.Numbers(0, int(kept))...), "new") // and the other partition's new records
			kit.Eq(t, "records of the consumer that was told", len(got), len(want))
			for range 2 {
				now := w.Read(a)
				kit.Eq(t, "records", now.Values, append(rig.Numbers(0, int(kept)), "new"))
				kit.Eq(t, "errors", len(now.Errs), 0)
				kit.Eq(t, "bounds", [2]int64{rig.StartOf(t, eng, a), rig.EndOf(t, eng, a)}, [2]int64{0, 106})
				eng = w.Reopen()
			}
		})
	}
}

// Compaction skips a damaged segment, leaves its bytes and reports it once. Other segments are compacted as usual, also
// after restarts (F7, A12).
func TestCompactionPassesOverDamage(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a, b := rig.TP("a", 0), rig.TP("b", 0)
		config := stream.TopicConfig{
			Cleanup: stream.CleanupCompact,
			Config:  map[string]string{"min.cleanable.dirty.ratio": "0", "min.compaction.lag.ms": "3600000"},
		}
		g.Topic("a", config)
		g.Topic("b", config)
		g.Keyed(a, 200, 5)
		g.Keyed(b, 200, 5)
		g.Close()
		file := g.Damage(a, 67)
		size := kit.Must(g.FS.Stat(file))(t).Size
		g.Open()
		kit.Advance(30 * time.Minute)
		kit.Eq(t, "events before the first read", len(g.Seen.Damages()), 0)
		kit.Advance(45 * time.Minute)
		kit.Eq(t, "events", len(g.Seen.Damages()), 1)
		d := g.Seen.Damages()[0]
		if d.TopicPartition != a || d.From > 67 || d.To <= 67 || d.File != file {
			t.Errorf("the event says %v", d)
		}
		kit.Eq(t, "size of the damaged file", kit.Must(g.FS.Stat(file))(t).Size, size)
		if n := len(rig.ReadAll(t, g.Eng, b)); n > 20 {
			t.Errorf("%d records of the other topic are left", n)
		}
		count := func() int {
			c := rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
			kit.Check(t, c.Assign(a))
			n, last := 0, map[string]int64{}
			for range 100 {
				rs, err := c.Poll(t.Context(), 0)
				if err == nil && len(rs) == 0 {
					break
				}
				if err != nil {
					kit.Is(t, err, stream.ErrCorrupt)
					kit.Check(t, c.Seek(a, 68))
				}
				for _, r := range rs {
					n++
					last[string(r.Key)] = r.Offset
				}
			}
			kit.Check(t, c.Close(t.Context()))
			end := rig.EndOf(t, g.Eng, a)
			for i := range int64(5) {
				if o := last[fmt.Sprint((end-5+i)%5)]; o != end-5+i {
					t.Errorf("the last record of a key is at %d, not %d", o, end-5+i)
				}
			}
			return n
		}
		if n := count(); n > 35 {
			t.Errorf("%d records are left", n)
		}
		for range 3 {
			g.Keyed(a, 100, 5)
			kit.Advance(2 * time.Hour)
			if n := count(); n > 35 {
				t.Errorf("%d records are left", n)
			}
		}
		kit.Eq(t, "events", len(g.Seen.Damages()), 1)
		g.Reopen()
		g.Keyed(a, 100, 5)
		kit.Advance(2 * time.Hour)
		if n := count(); n > 35 {
			t.Errorf("%d records are left", n)
		}
		// After SkipCorrupt the segment is still not rewritten, and it is not reported again.
		kit.Check(t, g.Eng.SkipCorrupt(t.Context(), a, 67, 68))
		n := len(g.Seen.Damages())
		g.Keyed(a, 100, 5)
		kit.Advance(2 * time.Hour)
		kit.Eq(t, "events", len(g.Seen.Damages()), n)
		kit.Eq(t, "errors", len(rig.ReadAll(t, g.Eng, a)) < 35, true)
	})
}

// Damage does not block retention. A damaged segment is removed with its neighbours: by time, by size and by
// DeleteRecords (F7).
func TestRetentionPassesOverDamage(t *testing.T) {
	kit.Slow(t)
	for name, c := range map[string]stream.TopicConfig{
		"time": {Retention: 4 * time.Hour}, "bytes": {RetentionBytes: 3000}, "deletion": {},
		"both": {Retention: 4 * time.Hour, Cleanup: stream.CleanupCompactDelete},
	} {
		t.Run(name, func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				a := rig.TP("a", 0)
				g.Topic("a", stream.TopicConfig{})
				g.WriteWith(stream.ProducerConfig{}, a, 100, time.Minute, func(i int, r *stream.Record) {
					r.Key = fmt.Append(nil, i)
				})
				g.Close()
				g.Damage(a, 33)
				g.Damage(a, 71)
				g.Open()
				g.Alter("a", map[string]string{
					"retention.ms":    fmt.Sprint(max(c.Retention.Milliseconds(), 1) - 2*int64(boolTo(c.Retention == 0))),
					"retention.bytes": fmt.Sprint(c.RetentionBytes - int64(boolTo(c.RetentionBytes == 0))),
				})
				if c.Cleanup == stream.CleanupCompactDelete {
					g.Alter("a", map[string]string{"cleanup.policy": "compact,delete"})
				}
				kit.Advance(30 * time.Hour)
				if name == "deletion" {
					kit.Check(t, trim(g.Eng, a, 50))
					kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), 50)
					kit.Check(t, trim(g.Eng, a, -1))
				}
				if start := rig.StartOf(t, g.Eng, a); start < 72 { // after the damage
					t.Errorf("the log starts at %d", start)
				}
				kit.Eq(t, "end", rig.EndOf(t, g.Eng, a), 100)
				rig.ReadAll(t, g.Eng, a)
			})
		})
	}
}

func boolTo(b bool) int {
	if b {
		return 1
	}
	return 0
}

// A file truncated by another process never yields bytes that were not written, even if it was read in full before
// (B1).
func TestFileCutShortByAnother(t *testing.T) {
	for _, size := range []int64{1000, 3000, 4500, 8000} {
		dir := t.TempDir()
		eng := kit.Must(stream.Open(dir, &stream.Options{MinFree: -1}))(t)
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		var rs []stream.Record
		for _, v := range []string{"x", "y", "z"} {
			rs = append(rs, stream.Record{Topic: "a", Value: bytes.Repeat([]byte(v), 3500)})
		}
		kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		read := func() ([]stream.Record, error) {
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: -1})
			return c.Poll(t.Context(), 10)
		}
		kit.Eq(t, "records", len(kit.Must(read())(t)), 3)
		kit.Check(t, os.Truncate(filepath.Join(dir, "topics", "a-0", "00000000000000000000.log"), size))
		got, err := read()
		if len(got) > 0 || err == nil {
			t.Fatalf("cut to %d: %d records, error %v", size, len(got), err)
		}
		_ = eng.Close() // it cannot be closed cleanly
	}
}

// Skipped damage stays skipped. Verify lists it, but the partition is not marked damaged again and no new event is sent
// (A8, F7).
func TestSkippedDamageLeavesThePartitionHealthy(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{})
		g.Write(a, 30, 0)
		g.Close()
		g.Damage(a, 3)
		g.Open()
		n, damage := g.Holes(a)
		kit.Eq(t, "records", n, 29)
		kit.Eq(t, "holes", len(damage), 1)
		state := func() stream.PartitionState { return kit.Must(g.Eng.Admin().Health(t.Context(), a))(t)[0].State }
		kit.Eq(t, "state", state(), stream.PartitionDamaged)
		kit.Check(t, g.Eng.SkipCorrupt(t.Context(), a, damage[0].From, damage[0].To))
		kit.Eq(t, "state", state(), stream.PartitionOK)
		told := len(g.Seen.Damages())
		for range 2 {
			reports := 0
			kit.Check(t, g.Eng.Verify(t.Context(), func(*stream.CorruptError) { reports++ }))
			kit.Eq(t, "reports", reports, 1)
			kit.Eq(t, "state after Verify", state(), stream.PartitionOK)
			g.Reopen()
		}
		kit.Eq(t, "events", len(g.Seen.Damages()), told)
	})
}

// Skipping a smaller range with the same start does not shrink a skipped range, before or after a restart (A8).
func TestSkipDoesNotShrink(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{})
		g.Write(a, 7, 0)
		g.Close()
		g.Damage(a, 1)
		g.Damage(a, 4)
		g.Open()
		_, damage := g.Holes(a)
		kit.Eq(t, "holes", len(damage), 2)
		kit.Check(t, g.Eng.SkipCorrupt(t.Context(), a, 1, 5))
		for _, to := range []int64{2, 5, 3} {
			kit.Check(t, g.Eng.SkipCorrupt(t.Context(), a, 1, to))
			for range 2 {
				n, damage := g.Holes(a)
				kit.Eq(t, "records", n, 5)
				kit.Eq(t, "holes", len(damage), 0)
				g.Reopen()
			}
		}
	})
}

// Damage between a named producer's saved state and its last record is reported, and blocks neither retention nor
// DeleteRecords (A11, F7).
func TestDamageOfANamedProducersRecordsStopsNothing(t *testing.T) {
	for name, remove := range map[string]func(g *rig.TimedDir, a stream.TopicPartition) error{
		"retention": func(g *rig.TimedDir, a stream.TopicPartition) error {
			g.Alter("a", map[string]string{"retention.ms": "3600000"})
			kit.Advance(24 * time.Hour)
			return nil
		},
		"deletion": func(g *rig.TimedDir, a stream.TopicPartition) error { return trim(g.Eng, a, -1) },
	} {
		t.Run(name, func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				a := rig.TP("a", 0)
				g.Topic("a", stream.TopicConfig{})
				// Send all at once: a roll makes the records durable before the producer's state is saved.
				g.WriteWith(stream.ProducerConfig{Name: "n"}, a, 60, 0, func(i int, r *stream.Record) { r.Sequence = int64(i + 1) })
				cut := g.Sim().Cut(vfs.Cut{Seed: 1, Keep: -1})
				g.Close()
				g.FS = cut
				g.Damage(a, 1)
				g.Open()
				g.Write(a, 1, 0)
				kit.Check(t, remove(g, a))
				kit.Eq(t, "bounds", g.Bounds(a), [2]int64{61, 61})
				kit.Eq(t, "events", len(g.Seen.Damages()), 1)
			})
		})
	}
}

// After a kill, a flipped bit in the store's log takes back no commit in silence, be it in an early one or in the
// middle of the last. (F7)
func TestStoreLogDamageAfterAKill(t *testing.T) {
	const commits, partitions = 6, 16
	ctx, sim := t.Context(), vfs.NewSim(1)
	kit.Check(t, openOn(t, sim).Close()) // the first log of a store has another form
	eng := openOn(t, sim)
	defer eng.Close()
	rig.Create(t, eng, "a", partitions)
	for n := range commits {
		offsets := stream.Offsets{}
		for p := range int32(partitions) {
			offsets[rig.TP("a", p)] = stream.OffsetMetadata{Metadata: fmt.Sprintf("commit %d;%4000s", n, "")}
		}
		kit.Check(t, eng.Admin().SetOffsets(ctx, "g", offsets))
	}

	for n := range commits {
		image, text := sim.Crash(), fmt.Sprintf("commit %d;", n)
		name := rig.FilesWith(t, image, "/data/meta", text)[0]
		kit.Check(t, image.FlipBit(name, int64(bytes.Index(rig.BytesOf(t, image, name), []byte(text)))))
		for _, readOnly := range []bool{true, false} {
			damaged, err := stream.Open("/data", internals.OnFS(image, stream.Options{ReadOnly: readOnly}))
			if err == nil {
				kit.Check(t, damaged.Close())
			}
			var d *stream.CorruptError
			if !errors.As(err, &d) || d.File != name {
				t.Fatalf("damage in commit %d, read-only %t: %v", n, readOnly, err)
			}
		}
	}
}
