package stream_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// For any damage to records, readers get one CorruptError with the partition, offsets, file and position, and all other
// records. Appends and the other partition are unaffected. SkipCorrupt clears the error durably (F7, A8).
func TestDamagedRecords(t *testing.T) {
	kit.Slow(t)
	forms := map[string]struct {
		from, to int64 // offsets
		damage   func(w *damagedDir, a stream.TopicPartition)
	}{
		"a flipped byte": {37, 38, func(w *damagedDir, a stream.TopicPartition) {
			b := w.batch(a, 37)
			w.flip(b.file, b.pos+b.size-2)
		}},
		"a header":  {37, 38, func(w *damagedDir, a stream.TopicPartition) { b := w.batch(a, 37); w.flip(b.file, b.pos+20) }},
		"a length":  {37, 38, func(w *damagedDir, a stream.TopicPartition) { b := w.batch(a, 37); w.flip(b.file, b.pos+11) }},
		"an offset": {37, 38, func(w *damagedDir, a stream.TopicPartition) { b := w.batch(a, 37); w.flip(b.file, b.pos+7) }},
		"the first of a segment": {-1, -1, func(w *damagedDir, a stream.TopicPartition) {
			for _, b := range w.batches(a) {
				if b.pos == 0 && b.base > 20 {
					w.flip(b.file, 30)
					return
				}
			}
		}},
		"zeros over three": {30, 33, func(w *damagedDir, a stream.TopicPartition) {
			x, y := w.batch(a, 30), w.batch(a, 32)
			w.zero(x.file, x.pos+1, y.pos+20-x.pos)
		}},
		"a segment of zeros": {-1, -1, func(w *damagedDir, a stream.TopicPartition) {
			f := w.files(a, ".log")[2]
			w.change(f, func(b []byte) []byte { clear(b); return b })
		}},
		"a segment cut short": {-1, -1, func(w *damagedDir, a stream.TopicPartition) {
			w.change(w.files(a, ".log")[2], func(b []byte) []byte { return b[:len(b)/2] })
		}},
		"an empty segment": {-1, -1, func(w *damagedDir, a stream.TopicPartition) {
			kit.Check(w.t, os.Truncate(w.files(a, ".log")[2], 0))
		}},
		"a segment that is gone": {-1, -1, func(w *damagedDir, a stream.TopicPartition) {
			kit.Check(w.t, os.Remove(w.files(a, ".log")[2]))
		}},
	}
	for name, form := range forms {
		t.Run(name, func(t *testing.T) {
			w := newDamagedDir(t)
			eng := w.open()
			createWithSmallSegments(t, eng, "a", 2)
			a, b := tp("a", 0), tp("a", 1)
			w.write(a, 0, 100)
			w.write(b, 0, 30)
			w.close()
			was := w.batches(a)
			form.damage(w, a)
			eng = w.open()
			// Only records that were removed from the files may be missing.
			got := w.read(a)
			if len(got.errs) == 0 {
				t.Fatal("the damage is not reported")
			}
			from, to := got.errs[0].From, got.errs[len(got.errs)-1].To
			if form.from >= 0 {
				kit.Eq(t, "damaged offsets", [2]int64{from, to}, [2]int64{form.from, form.to})
			} else if to-from > 16 || from < 10 {
				t.Fatalf("damaged are [%d,%d)", from, to)
			}
			kit.Eq(t, "records", got.values, without(100, int(from), int(to)))
			next := from
			for _, e := range got.errs {
				kit.Eq(t, "partition", e.TopicPartition, a)
				kit.Eq(t, "offset", e.From, next)
				next = e.To
			}
			for _, p := range was {
				if p.base == from && name != "a segment that is gone" {
					kit.Eq(t, "place", withoutReason(got.errs[0]),
						withoutReason(&stream.CorruptError{
							TopicPartition: a, From: from, To: got.errs[0].To, File: p.file, Pos: p.pos,
						}))
				}
			}
			again := w.read(a)
			kit.Eq(t, "records read again", again.values, got.values)
			kit.Eq(t, "errors", len(again.errs), len(got.errs))
			kit.Eq(t, "events", len(w.seen.damages()), len(got.errs))
			h := kit.Must(eng.Admin().Health(t.Context(), a, b))(t)
			kit.Eq(t, "states", []stream.PartitionState{h[0].State, h[1].State},
				[]stream.PartitionState{stream.PartitionDamaged, stream.PartitionOK})
			kit.Eq(t, "the other partition", w.read(b).values, numbers(0, 30))
			w.write(a, 100, 105)
			w.write(b, 30, 35)
			kit.Eq(t, "end", endOf(t, eng, a), 105)

			// Skipping half of the range is not enough.
			kit.Is(t, eng.SkipCorrupt(t.Context(), a, to, from), stream.ErrOffsetOutOfRange)
			kit.Is(t, eng.SkipCorrupt(t.Context(), a, from, from), stream.ErrOffsetOutOfRange)
			kit.Is(t, eng.SkipCorrupt(t.Context(), a, -1, to), stream.ErrOffsetOutOfRange)
			if to-from > 1 && len(got.errs) == 1 {
				kit.Check(t, eng.SkipCorrupt(t.Context(), a, from, from+1))
				if len(w.read(a).errs) == 0 {
					t.Error("half of the damage was given up, and the rest is not reported")
				}
			}
			kit.Check(t, eng.SkipCorrupt(t.Context(), a, from, to))
			kit.Check(t, eng.SkipCorrupt(t.Context(), a, from, to))
			for range 2 {
				now := w.read(a)
				kit.Eq(t, "records", now.values, append(without(100, int(from), int(to)), numbers(100, 105)...))
				kit.Eq(t, "errors", len(now.errs), 0)
				eng = w.reopen()
			}
			w.write(a, 105, 107)
			kit.Eq(t, "end", endOf(t, eng, a), 107)
		})
	}
}

// A consumer resumes a damaged partition by itself after SkipCorrupt: with Poll, with Records and in a group. Its
// position has not moved, and other partitions continue meanwhile.
func TestSkipCorruptResumesConsumers(t *testing.T) {
	for _, borrow := range []bool{false, true} {
		t.Run(fmt.Sprint("borrow ", borrow), func(t *testing.T) {
			w := newDamagedDir(t)
			eng := w.open()
			createWithSmallSegments(t, eng, "a", 2)
			a, b := tp("a", 0), tp("a", 1)
			w.write(a, 0, 60)
			w.write(b, 0, 5)
			w.close()
			at := w.batch(a, 33)
			w.flip(at.file, at.pos+at.size-1)
			eng = w.open()
			ctx := t.Context()

			polls := newConsumer(t, eng, stream.ConsumerConfig{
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
			kit.Eq(t, "error", withoutReason(w.corrupt(failed)),
				withoutReason(&stream.CorruptError{TopicPartition: a, From: 33, To: 34, File: at.file, Pos: at.pos}))
			kit.Eq(t, "where", []any{pe.TopicPartition, pe.Offset}, []any{a, int64(33)})
			kit.Eq(t, "position", kit.Must(polls.Position(a))(t), 33)
			kit.Eq(t, "paused", polls.Paused(), []stream.TopicPartition{a})
			kit.Eq(t, "records", mine, numbers(0, 33))
			kit.Check(t, polls.Commit(ctx))
			kit.Eq(t, "committed", committed(t, polls, a), 33)

			// The loop continues with the other partition, and with this one once the damage is skipped.
			ranges := newConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: borrow, MaxWait: forever})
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
					kit.Eq(t, "error", w.corrupt(s.err).From, 33)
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
			kit.Eq(t, "records of the range", ranged, numbers(34, 60))
			cancel()
			for range steps {
			}

			mine = nil
			for range 100 {
				mine = append(mine, values(kit.Must(polls.Poll(ctx, 7))(t))...)
			}
			kit.Eq(t, "records", mine, numbers(34, 60))
			kit.Check(t, polls.Close(ctx))
			kit.Check(t, ranges.Close(ctx))
			kit.Eq(t, "events", len(w.seen.damages()), 1)
		})
	}
}

// A log with a lost tail refuses reads and writes and reports the missing offsets. After SkipCorrupt it continues after
// them, so no offset is assigned twice (A8, A5).
func TestLostEnd(t *testing.T) {
	forms := map[string]func(w *damagedDir, a stream.TopicPartition){
		"cut": func(w *damagedDir, a stream.TopicPartition) {
			b := w.batch(a, 101)
			kit.Check(w.t, os.Truncate(b.file, b.pos+3))
		},
		"gone": func(w *damagedDir, a stream.TopicPartition) {
			f := w.files(a, ".log")
			kit.Check(w.t, os.Remove(f[len(f)-1]))
		},
		"two gone": func(w *damagedDir, a stream.TopicPartition) {
			f := w.files(a, ".log")
			kit.Check(w.t, os.Remove(f[len(f)-1]))
			kit.Check(w.t, os.Remove(f[len(f)-2]))
		},
		"all gone": func(w *damagedDir, a stream.TopicPartition) { kit.Check(w.t, os.RemoveAll(w.path(a, ""))) },
		"zeroed": func(w *damagedDir, a stream.TopicPartition) {
			b := w.batch(a, 101)
			s, _ := os.Stat(b.file)
			w.zero(b.file, b.pos, s.Size()-b.pos)
		},
		"empty": func(w *damagedDir, a stream.TopicPartition) {
			f := w.files(a, ".log")
			kit.Check(w.t, os.Truncate(f[len(f)-1], 0))
		},
		"half a byte": func(w *damagedDir, a stream.TopicPartition) {
			b := w.batch(a, 104)
			kit.Check(w.t, os.Truncate(b.file, b.pos+b.size-1))
		},
	}
	for name, damage := range forms {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			w := newDamagedDir(t)
			eng := w.open()
			createWithSmallSegments(t, eng, "a", 2)
			a, b := tp("a", 0), tp("a", 1)
			w.write(a, 0, 105)
			w.write(b, 0, 10)
			named := newProducer(t, eng, stream.ProducerConfig{Name: "n", Partitioner: stream.ManualPartitioner()})
			kit.Must(named.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1, Sequence: 3}))(t)
			w.close()
			damage(w, a)
			bytes := map[string]string{}
			for _, f := range w.files(a, ".log") {
				bytes[f] = string(kit.Must(os.ReadFile(f))(t))
			}
			eng = w.open()
			_, err := eng.Admin().EndOffsets(ctx, a)
			lost := w.corrupt(err)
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
			p := newProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			_, err = p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")})
			kit.Is(t, err, stream.ErrCorrupt)
			if errors.Is(err, stream.ErrOutcomeUnknown) {
				t.Errorf("nothing was appended, and the error is %v", err)
			}
			c := newConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
			kit.Check(t, c.Assign(a, b))
			var other, got []string
			var failed error
			for range 20 {
				rs, err := c.Poll(ctx, 0)
				other = append(other, values(rs)...)
				failed = errors.Join(failed, err)
			}
			w.corrupt(failed)
			kit.Eq(t, "the other partition", other, append(numbers(0, 10), ""))
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1}))(t)

			for _, f := range w.files(a, ".log") {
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
			kit.Eq(t, "end", endOf(t, eng, a), 105)
			rc := kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")}))(t)
			kit.Eq(t, "offset", rc.Offset, 105)
			for range 20 {
				got = append(got, values(kit.Must(c.Poll(ctx, 0))(t))...)
			}
			want := append(append([]string{""}, numbers(0, int(kept))...), "new") // and the other partition's new records
			kit.Eq(t, "records of the consumer that was told", len(got), len(want))
			for range 2 {
				now := w.read(a)
				kit.Eq(t, "records", now.values, append(numbers(0, int(kept)), "new"))
				kit.Eq(t, "errors", len(now.errs), 0)
				kit.Eq(t, "bounds", [2]int64{startOf(t, eng, a), endOf(t, eng, a)}, [2]int64{0, 106})
				eng = w.reopen()
			}
		})
	}
}

// damage inverts the last byte of the batch with an offset, while no engine is open, and returns the segment's path.
func (g *timedDir) damage(p stream.TopicPartition, offset int64) string {
	g.t.Helper()
	dir := path.Join("/data/topics", p.String())
	for _, i := range kit.Must(g.fs.List(dir))(g.t) {
		if !strings.HasSuffix(i.Name, ".log") {
			continue
		}
		name := path.Join(dir, i.Name)
		f := kit.Must(g.fs.Open(name, 0))(g.t)
		b := make([]byte, i.Size)
		kit.Must(f.ReadAt(b, 0))(g.t)
		for pos := 0; pos < len(b); {
			n, err := batch.Peek(b[pos:])
			if err != nil {
				break
			}
			if at := batch.Batch(b[pos : pos+n]); at.BaseOffset() <= offset && offset <= at.LastOffset() {
				kit.Must(f.WriteAt([]byte{b[pos+n-1] ^ 0xff}, int64(pos+n-1)))(g.t)
				kit.Check(g.t, f.Sync())
				kit.Check(g.t, f.Close())
				g.keepTime(name, i)
				return name
			}
			pos += n
		}
		kit.Check(g.t, f.Close())
	}
	g.t.Fatalf("offset %d is in no file", offset)
	return ""
}

// keepTime restores a file's modification time, because disk corruption does not change it.
func (g *timedDir) keepTime(name string, i vfs.Info) {
	g.t.Helper()
	kit.Check(g.t, g.fs.SetModTime(name, i.ModTime))
}

// Compaction skips a damaged segment, leaves its bytes and reports it once. Other segments are compacted as usual, also
// after restarts (F7, A12).
func TestCompactionPassesOverDamage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a, b := tp("a", 0), tp("b", 0)
		config := stream.TopicConfig{
			Cleanup: stream.CleanupCompact,
			Config:  map[string]string{"min.cleanable.dirty.ratio": "0", "min.compaction.lag.ms": "3600000"},
		}
		g.topic("a", config)
		g.topic("b", config)
		g.keyed(a, 200, 5)
		g.keyed(b, 200, 5)
		g.close()
		file := g.damage(a, 67)
		size := kit.Must(g.fs.Stat(file))(t).Size
		g.open()
		kit.Advance(30 * time.Minute)
		kit.Eq(t, "events before the first read", len(g.seen.damages()), 0)
		kit.Advance(45 * time.Minute)
		kit.Eq(t, "events", len(g.seen.damages()), 1)
		d := g.seen.damages()[0]
		if d.TopicPartition != a || d.From > 67 || d.To <= 67 || d.File != file {
			t.Errorf("the event says %v", d)
		}
		kit.Eq(t, "size of the damaged file", kit.Must(g.fs.Stat(file))(t).Size, size)
		if n := len(readAll(t, g.eng, b)); n > 20 {
			t.Errorf("%d records of the other topic are left", n)
		}
		count := func() int {
			c := newConsumer(t, g.eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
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
			end := endOf(t, g.eng, a)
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
			g.keyed(a, 100, 5)
			kit.Advance(2 * time.Hour)
			if n := count(); n > 35 {
				t.Errorf("%d records are left", n)
			}
		}
		kit.Eq(t, "events", len(g.seen.damages()), 1)
		g.reopen()
		g.keyed(a, 100, 5)
		kit.Advance(2 * time.Hour)
		if n := count(); n > 35 {
			t.Errorf("%d records are left", n)
		}
		// After SkipCorrupt the segment is still not rewritten, and it is not reported again.
		kit.Check(t, g.eng.SkipCorrupt(t.Context(), a, 67, 68))
		n := len(g.seen.damages())
		g.keyed(a, 100, 5)
		kit.Advance(2 * time.Hour)
		kit.Eq(t, "events", len(g.seen.damages()), n)
		kit.Eq(t, "errors", len(readAll(t, g.eng, a)) < 35, true)
	})
}

// Damage does not block retention. A damaged segment is removed with its neighbours: by time, by size and by
// DeleteRecords (F7).
func TestRetentionPassesOverDamage(t *testing.T) {
	for name, c := range map[string]stream.TopicConfig{
		"time": {Retention: 4 * time.Hour}, "bytes": {RetentionBytes: 3000}, "deletion": {},
		"both": {Retention: 4 * time.Hour, Cleanup: stream.CleanupCompactDelete},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				a := tp("a", 0)
				g.topic("a", stream.TopicConfig{})
				g.writeWith(stream.ProducerConfig{}, a, 100, time.Minute, func(i int, r *stream.Record) {
					r.Key = fmt.Append(nil, i)
				})
				g.close()
				g.damage(a, 33)
				g.damage(a, 71)
				g.open()
				g.alter("a", map[string]string{
					"retention.ms":    fmt.Sprint(max(c.Retention.Milliseconds(), 1) - 2*int64(boolTo(c.Retention == 0))),
					"retention.bytes": fmt.Sprint(c.RetentionBytes - int64(boolTo(c.RetentionBytes == 0))),
				})
				if c.Cleanup == stream.CleanupCompactDelete {
					g.alter("a", map[string]string{"cleanup.policy": "compact,delete"})
				}
				kit.Advance(30 * time.Hour)
				if name == "deletion" {
					kit.Check(t, trim(g.eng, a, 50))
					kit.Eq(t, "log start", startOf(t, g.eng, a), 50)
					kit.Check(t, trim(g.eng, a, -1))
				}
				if start := startOf(t, g.eng, a); start < 72 { // after the damage
					t.Errorf("the log starts at %d", start)
				}
				kit.Eq(t, "end", endOf(t, g.eng, a), 100)
				readAll(t, g.eng, a)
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
		create(t, eng, "a", 1)
		p := newProducer(t, eng, stream.ProducerConfig{})
		var rs []stream.Record
		for _, v := range []string{"x", "y", "z"} {
			rs = append(rs, stream.Record{Topic: "a", Value: bytes.Repeat([]byte(v), 3500)})
		}
		kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		read := func() ([]stream.Record, error) {
			c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: -1})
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
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := tp("a", 0)
		g.topic("a", stream.TopicConfig{})
		g.write(a, 30, 0)
		g.close()
		g.damage(a, 3)
		g.open()
		n, damage := g.holes(a)
		kit.Eq(t, "records", n, 29)
		kit.Eq(t, "holes", len(damage), 1)
		state := func() stream.PartitionState { return kit.Must(g.eng.Admin().Health(t.Context(), a))(t)[0].State }
		kit.Eq(t, "state", state(), stream.PartitionDamaged)
		kit.Check(t, g.eng.SkipCorrupt(t.Context(), a, damage[0].From, damage[0].To))
		kit.Eq(t, "state", state(), stream.PartitionOK)
		told := len(g.seen.damages())
		for range 2 {
			reports := 0
			kit.Check(t, g.eng.Verify(t.Context(), func(*stream.CorruptError) { reports++ }))
			kit.Eq(t, "reports", reports, 1)
			kit.Eq(t, "state after Verify", state(), stream.PartitionOK)
			g.reopen()
		}
		kit.Eq(t, "events", len(g.seen.damages()), told)
	})
}

// Skipping a smaller range with the same start does not shrink a skipped range, before or after a restart (A8).
func TestSkipDoesNotShrink(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := tp("a", 0)
		g.topic("a", stream.TopicConfig{})
		g.write(a, 7, 0)
		g.close()
		g.damage(a, 1)
		g.damage(a, 4)
		g.open()
		_, damage := g.holes(a)
		kit.Eq(t, "holes", len(damage), 2)
		kit.Check(t, g.eng.SkipCorrupt(t.Context(), a, 1, 5))
		for _, to := range []int64{2, 5, 3} {
			kit.Check(t, g.eng.SkipCorrupt(t.Context(), a, 1, to))
			for range 2 {
				n, damage := g.holes(a)
				kit.Eq(t, "records", n, 5)
				kit.Eq(t, "holes", len(damage), 0)
				g.reopen()
			}
		}
	})
}

// Damage between a named producer's saved state and its last record is reported, and blocks neither retention nor
// DeleteRecords (A11, F7).
func TestDamageOfANamedProducersRecordsStopsNothing(t *testing.T) {
	for name, remove := range map[string]func(g *timedDir, a stream.TopicPartition) error{
		"retention": func(g *timedDir, a stream.TopicPartition) error {
			g.alter("a", map[string]string{"retention.ms": "3600000"})
			kit.Advance(24 * time.Hour)
			return nil
		},
		"deletion": func(g *timedDir, a stream.TopicPartition) error { return trim(g.eng, a, -1) },
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				a := tp("a", 0)
				g.topic("a", stream.TopicConfig{})
				// Send all at once: a roll makes the records durable before the producer's state is saved.
				g.writeWith(stream.ProducerConfig{Name: "n"}, a, 60, 0, func(i int, r *stream.Record) { r.Sequence = int64(i + 1) })
				cut := g.sim().Cut(vfs.Cut{Seed: 1, Keep: -1})
				g.close()
				g.fs = cut
				g.damage(a, 1)
				g.open()
				g.write(a, 1, 0)
				kit.Check(t, remove(g, a))
				kit.Eq(t, "bounds", g.bounds(a), [2]int64{61, 61})
				kit.Eq(t, "events", len(g.seen.damages()), 1)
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
	create(t, eng, "a", partitions)
	for n := range commits {
		offsets := stream.Offsets{}
		for p := range int32(partitions) {
			offsets[tp("a", p)] = stream.OffsetMetadata{Metadata: fmt.Sprintf("commit %d;%4000s", n, "")}
		}
		kit.Check(t, eng.Admin().SetOffsets(ctx, "g", offsets))
	}

	for n := range commits {
		image, text := sim.Crash(), fmt.Sprintf("commit %d;", n)
		name := filesWith(t, image, "/data/meta", text)[0]
		kit.Check(t, image.FlipBit(name, int64(bytes.Index(bytesOf(t, image, name), []byte(text)))))
		for _, readOnly := range []bool{true, false} {
			damaged, err := stream.Open("/data", &stream.Options{FS: image, ReadOnly: readOnly})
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
