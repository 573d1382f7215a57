package stream_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A batchLocation is the location of a batch on disk.
type batchLocation struct {
	file       string
	pos, size  int64
	base, next int64
}

// A damagedDir is a directory on the disk that is damaged while no engine is open.
type damagedDir struct {
	t    *testing.T
	dir  string
	eng  *stream.Engine
	seen *cleanerEvents
}

func newDamagedDir(t *testing.T) *damagedDir {
	w := &damagedDir{t: t, dir: t.TempDir(), seen: &cleanerEvents{}}
	t.Cleanup(func() { w.close() })
	return w
}

func (w *damagedDir) open(change ...func(*stream.Options)) *stream.Engine {
	w.t.Helper()
	o := stream.Options{MinFree: -1, Events: w.seen.events()}
	for _, f := range change {
		f(&o)
	}
	w.eng = testkit.Must(stream.Open(w.dir, &o))(w.t)
	return w.eng
}

func (w *damagedDir) close() {
	w.t.Helper()
	if w.eng != nil {
		testkit.Check(w.t, w.eng.Close())
		w.eng = nil
	}
}

func (w *damagedDir) reopen(change ...func(*stream.Options)) *stream.Engine {
	w.t.Helper()
	w.close()
	return w.open(change...)
}

// write appends the records [first, end), each a batch of its own, whose values are their numbers.
func (w *damagedDir) write(p stream.TopicPartition, first, end int) {
	w.t.Helper()
	pr := newProducer(w.t, w.eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
	for i := first; i < end; i++ {
		testkit.Must(pr.ProduceSync(w.t.Context(), &stream.Record{
			Topic: p.Topic, Partition: p.Partition, Key: fmt.Append(nil, i%5), Value: fmt.Appendf(nil, "%d", i),
		}))(w.t)
	}
	testkit.Check(w.t, pr.Close(w.t.Context()))
}

// path returns the path of a partition's file.
func (w *damagedDir) path(p stream.TopicPartition, name string) string {
	return filepath.Join(w.dir, "topics", p.String(), name)
}

// files returns the paths of a partition's files with a suffix, in order.
func (w *damagedDir) files(p stream.TopicPartition, suffix string) []string {
	w.t.Helper()
	names := testkit.Must(filepath.Glob(w.path(p, "*"+suffix)))(w.t)
	slices.Sort(names)
	return names
}

// batches walks a partition's segments.
func (w *damagedDir) batches(p stream.TopicPartition) (ps []batchLocation) {
	w.t.Helper()
	for _, file := range w.files(p, ".log") {
		b := testkit.Must(os.ReadFile(file))(w.t)
		for pos := 0; pos < len(b); {
			n, err := batch.Peek(b[pos:])
			if err != nil {
				break // reserved space
			}
			at := batch.Batch(b[pos : pos+n])
			ps = append(ps, batchLocation{file, int64(pos), int64(n), at.BaseOffset(), at.LastOffset() + 1})
			pos += n
		}
	}
	return ps
}

// batch returns the location of the batch that contains an offset.
func (w *damagedDir) batch(p stream.TopicPartition, offset int64) batchLocation {
	w.t.Helper()
	bs := w.batches(p)
	i := slices.IndexFunc(bs, func(b batchLocation) bool { return b.base <= offset && offset < b.next })
	if i < 0 {
		w.t.Fatalf("offset %d is in no file", offset)
	}
	return bs[i]
}

// flip inverts a byte of a file, zero clears some.
func (w *damagedDir) flip(file string, pos int64) {
	w.t.Helper()
	w.change(file, func(b []byte) []byte { b[pos] ^= 0xff; return b })
}

func (w *damagedDir) zero(file string, pos, n int64) {
	w.t.Helper()
	w.change(file, func(b []byte) []byte { clear(b[pos : pos+n]); return b })
}

func (w *damagedDir) change(file string, f func(b []byte) []byte) {
	w.t.Helper()
	b := testkit.Must(os.ReadFile(file))(w.t)
	testkit.Check(w.t, os.WriteFile(file, f(b), 0o600))
}

// A readResult is what a consumer gets of a partition from its start.
type readResult struct {
	values []string
	errs   []*stream.CorruptError
}

// read reads a partition to its end, skipping any reported damage.
func (w *damagedDir) read(p stream.TopicPartition) (got readResult) {
	w.t.Helper()
	c := newConsumer(w.t, w.eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	defer func() { testkit.Check(w.t, c.Close(w.t.Context())) }()
	testkit.Check(w.t, c.Assign(p))
	for range 1000 {
		rs, err := c.Poll(w.t.Context(), 0)
		if err == nil && len(rs) == 0 {
			return got
		}
		got.values = append(got.values, values(rs)...)
		if err != nil {
			ce := w.corrupt(err)
			got.errs = append(got.errs, ce)
			testkit.Check(w.t, c.Seek(p, ce.To))
		}
	}
	w.t.Fatal("a thousand polls did not come to the end")
	return got
}

// corrupt returns the CorruptError in an error, and fails the test if there is none.
func (w *damagedDir) corrupt(err error) *stream.CorruptError {
	w.t.Helper()
	var ce *stream.CorruptError
	if !errors.Is(err, stream.ErrCorrupt) || !errors.As(err, &ce) {
		w.t.Fatalf("error %v", err)
	}
	return ce
}

// withoutReason is a CorruptError without its reason.
func withoutReason(e *stream.CorruptError) string {
	return fmt.Sprintf("%v [%d,%d) %s %d", e.TopicPartition, e.From, e.To, e.File, e.Pos)
}

// verify returns what Verify reports, in order.
func (w *damagedDir) verify() (found []string) {
	w.t.Helper()
	testkit.Check(w.t, w.eng.Verify(w.t.Context(), func(e *stream.CorruptError) {
		if !errors.Is(e, stream.ErrCorrupt) || e.Reason == nil {
			w.t.Errorf("%v has no reason", e)
		}
		found = append(found, strings.TrimSpace(withoutReason(e)))
	}))
	return found
}

// without returns the numbers [0, end) except [from, to).
func without(end, from, to int) []string {
	return append(numbers(0, from), numbers(to, end)...)
}

// For any damage to records, readers get one CorruptError with the partition, offsets, file and position, and all other
// records. Appends and the other partition are unaffected. SkipCorrupt clears the error durably (F7, A8).
func TestDamagedRecords(t *testing.T) {
	testkit.Slow(t)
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
			testkit.Check(w.t, os.Truncate(w.files(a, ".log")[2], 0))
		}},
		"a segment that is gone": {-1, -1, func(w *damagedDir, a stream.TopicPartition) {
			testkit.Check(w.t, os.Remove(w.files(a, ".log")[2]))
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
				testkit.Eq(t, "damaged offsets", [2]int64{from, to}, [2]int64{form.from, form.to})
			} else if to-from > 16 || from < 10 {
				t.Fatalf("damaged are [%d,%d)", from, to)
			}
			testkit.Eq(t, "records", got.values, without(100, int(from), int(to)))
			next := from
			for _, e := range got.errs {
				testkit.Eq(t, "partition", e.TopicPartition, a)
				testkit.Eq(t, "offset", e.From, next)
				next = e.To
			}
			for _, p := range was {
				if p.base == from && name != "a segment that is gone" {
					testkit.Eq(t, "place", withoutReason(got.errs[0]),
						withoutReason(&stream.CorruptError{
							TopicPartition: a, From: from, To: got.errs[0].To, File: p.file, Pos: p.pos,
						}))
				}
			}
			again := w.read(a)
			testkit.Eq(t, "records read again", again.values, got.values)
			testkit.Eq(t, "errors", len(again.errs), len(got.errs))
			testkit.Eq(t, "events", len(w.seen.damages()), len(got.errs))
			h := testkit.Must(eng.Admin().Health(t.Context(), a, b))(t)
			testkit.Eq(t, "states", []stream.PartitionState{h[0].State, h[1].State},
				[]stream.PartitionState{stream.PartitionDamaged, stream.PartitionOK})
			testkit.Eq(t, "the other partition", w.read(b).values, numbers(0, 30))
			w.write(a, 100, 105)
			w.write(b, 30, 35)
			testkit.Eq(t, "end", endOf(t, eng, a), 105)

			// Skipping half of the range is not enough.
			wantErr(t, eng.SkipCorrupt(t.Context(), a, to, from), stream.ErrOffsetOutOfRange)
			wantErr(t, eng.SkipCorrupt(t.Context(), a, from, from), stream.ErrOffsetOutOfRange)
			wantErr(t, eng.SkipCorrupt(t.Context(), a, -1, to), stream.ErrOffsetOutOfRange)
			if to-from > 1 && len(got.errs) == 1 {
				testkit.Check(t, eng.SkipCorrupt(t.Context(), a, from, from+1))
				if len(w.read(a).errs) == 0 {
					t.Error("half of the damage was given up, and the rest is not reported")
				}
			}
			testkit.Check(t, eng.SkipCorrupt(t.Context(), a, from, to))
			testkit.Check(t, eng.SkipCorrupt(t.Context(), a, from, to))
			for range 2 {
				now := w.read(a)
				testkit.Eq(t, "records", now.values, append(without(100, int(from), int(to)), numbers(100, 105)...))
				testkit.Eq(t, "errors", len(now.errs), 0)
				eng = w.reopen()
			}
			w.write(a, 105, 107)
			testkit.Eq(t, "end", endOf(t, eng, a), 107)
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
			testkit.Check(t, polls.Assign(a, b))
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
			testkit.Eq(t, "error", withoutReason(w.corrupt(failed)),
				withoutReason(&stream.CorruptError{TopicPartition: a, From: 33, To: 34, File: at.file, Pos: at.pos}))
			testkit.Eq(t, "where", []any{pe.TopicPartition, pe.Offset}, []any{a, int64(33)})
			testkit.Eq(t, "position", testkit.Must(polls.Position(a))(t), 33)
			testkit.Eq(t, "paused", polls.Paused(), []stream.TopicPartition{a})
			testkit.Eq(t, "records", mine, numbers(0, 33))
			testkit.Check(t, polls.Commit(ctx))
			testkit.Eq(t, "committed", committed(t, polls, a), 33)

			// The loop continues with the other partition, and with this one once the damage is skipped.
			ranges := newConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: borrow, MaxWait: forever})
			testkit.Check(t, ranges.Assign(a, b))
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
					testkit.Eq(t, "error", w.corrupt(s.err).From, 33)
					continue
				}
				ranged = append(ranged, string(s.r.Value))
			}
			testkit.Check(t, eng.SkipCorrupt(ctx, a, 33, 34))
			testkit.Eq(t, "paused", len(polls.Paused()), 0)
			ranged = nil
			for len(ranged) < 26 {
				s := <-steps
				testkit.Check(t, s.err)
				ranged = append(ranged, string(s.r.Value))
			}
			testkit.Eq(t, "records of the range", ranged, numbers(34, 60))
			cancel()
			for range steps {
			}

			mine = nil
			for range 100 {
				mine = append(mine, values(testkit.Must(polls.Poll(ctx, 7))(t))...)
			}
			testkit.Eq(t, "records", mine, numbers(34, 60))
			testkit.Check(t, polls.Close(ctx))
			testkit.Check(t, ranges.Close(ctx))
			testkit.Eq(t, "events", len(w.seen.damages()), 1)
		})
	}
}

// A log with a lost tail refuses reads and writes and reports the missing offsets. After SkipCorrupt it continues after
// them, so no offset is assigned twice (A8, A5).
func TestLostEnd(t *testing.T) {
	forms := map[string]func(w *damagedDir, a stream.TopicPartition){
		"cut": func(w *damagedDir, a stream.TopicPartition) {
			b := w.batch(a, 101)
			testkit.Check(w.t, os.Truncate(b.file, b.pos+3))
		},
		"gone": func(w *damagedDir, a stream.TopicPartition) {
			f := w.files(a, ".log")
			testkit.Check(w.t, os.Remove(f[len(f)-1]))
		},
		"two gone": func(w *damagedDir, a stream.TopicPartition) {
			f := w.files(a, ".log")
			testkit.Check(w.t, os.Remove(f[len(f)-1]))
			testkit.Check(w.t, os.Remove(f[len(f)-2]))
		},
		"all gone": func(w *damagedDir, a stream.TopicPartition) { testkit.Check(w.t, os.RemoveAll(w.path(a, ""))) },
		"zeroed": func(w *damagedDir, a stream.TopicPartition) {
			b := w.batch(a, 101)
			s, _ := os.Stat(b.file)
			w.zero(b.file, b.pos, s.Size()-b.pos)
		},
		"empty": func(w *damagedDir, a stream.TopicPartition) {
			f := w.files(a, ".log")
			testkit.Check(w.t, os.Truncate(f[len(f)-1], 0))
		},
		"half a byte": func(w *damagedDir, a stream.TopicPartition) {
			b := w.batch(a, 104)
			testkit.Check(w.t, os.Truncate(b.file, b.pos+b.size-1))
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
			testkit.Must(named.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1, Sequence: 3}))(t)
			w.close()
			damage(w, a)
			bytes := map[string]string{}
			for _, f := range w.files(a, ".log") {
				bytes[f] = string(testkit.Must(os.ReadFile(f))(t))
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
				testkit.Eq(t, "the end", kept, 101)
			case "half a byte":
				testkit.Eq(t, "the end", kept, 104)
			case "all gone":
				testkit.Eq(t, "the end", kept, 0)
			}
			p := newProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			_, err = p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")})
			wantErr(t, err, stream.ErrCorrupt)
			if errors.Is(err, stream.ErrOutcomeUnknown) {
				t.Errorf("nothing was appended, and the error is %v", err)
			}
			c := newConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
			testkit.Check(t, c.Assign(a, b))
			var other, got []string
			var failed error
			for range 20 {
				rs, err := c.Poll(ctx, 0)
				other = append(other, values(rs)...)
				failed = errors.Join(failed, err)
			}
			w.corrupt(failed)
			testkit.Eq(t, "the other partition", other, append(numbers(0, 10), ""))
			testkit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1}))(t)

			for _, f := range w.files(a, ".log") {
				if b := string(testkit.Must(os.ReadFile(f))(t)); b != bytes[f] {
					t.Errorf("%s had %d bytes, and has %d", f, len(bytes[f]), len(b))
				}
			}

			// A partial skip changes nothing.
			if err := eng.SkipCorrupt(ctx, a, kept, 104); kept < 104 {
				wantErr(t, err, stream.ErrCorrupt)
				_, err = eng.Admin().EndOffsets(ctx, a)
				wantErr(t, err, stream.ErrCorrupt)
			}
			testkit.Check(t, eng.SkipCorrupt(ctx, a, kept, 105))
			testkit.Eq(t, "end", endOf(t, eng, a), 105)
			rc := testkit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")}))(t)
			testkit.Eq(t, "offset", rc.Offset, 105)
			for range 20 {
				got = append(got, values(testkit.Must(c.Poll(ctx, 0))(t))...)
			}
			want := append(append([]string{""}, numbers(0, int(kept))...), "new") // and the other partition's new records
			testkit.Eq(t, "records of the consumer that was told", len(got), len(want))
			for range 2 {
				now := w.read(a)
				testkit.Eq(t, "records", now.values, append(numbers(0, int(kept)), "new"))
				testkit.Eq(t, "errors", len(now.errs), 0)
				testkit.Eq(t, "bounds", [2]int64{startOf(t, eng, a), endOf(t, eng, a)}, [2]int64{0, 106})
				eng = w.reopen()
			}
		})
	}
}

// damage inverts the last byte of the batch with an offset, while no engine is open, and returns the segment's path.
func (g *timedDir) damage(p stream.TopicPartition, offset int64) string {
	g.t.Helper()
	dir := path.Join("/data/topics", p.String())
	for _, i := range testkit.Must(g.fs.List(dir))(g.t) {
		if !strings.HasSuffix(i.Name, ".log") {
			continue
		}
		name := path.Join(dir, i.Name)
		f := testkit.Must(g.fs.Open(name, 0))(g.t)
		b := make([]byte, i.Size)
		testkit.Must(f.ReadAt(b, 0))(g.t)
		for pos := 0; pos < len(b); {
			n, err := batch.Peek(b[pos:])
			if err != nil {
				break
			}
			if at := batch.Batch(b[pos : pos+n]); at.BaseOffset() <= offset && offset <= at.LastOffset() {
				testkit.Must(f.WriteAt([]byte{b[pos+n-1] ^ 0xff}, int64(pos+n-1)))(g.t)
				testkit.Check(g.t, f.Sync())
				testkit.Check(g.t, f.Close())
				g.keepTime(name, i)
				return name
			}
			pos += n
		}
		testkit.Check(g.t, f.Close())
	}
	g.t.Fatalf("offset %d is in no file", offset)
	return ""
}

// keepTime restores a file's modification time, because disk corruption does not change it.
func (g *timedDir) keepTime(name string, i vfs.Info) {
	g.t.Helper()
	testkit.Check(g.t, g.fs.SetModTime(name, i.ModTime))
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
		size := testkit.Must(g.fs.Stat(file))(t).Size
		g.open()
		g.wait(30 * time.Minute)
		testkit.Eq(t, "events before the first read", len(g.seen.damages()), 0)
		g.wait(45 * time.Minute)
		testkit.Eq(t, "events", len(g.seen.damages()), 1)
		d := g.seen.damages()[0]
		if d.TopicPartition != a || d.From > 67 || d.To <= 67 || d.File != file {
			t.Errorf("the event says %v", d)
		}
		testkit.Eq(t, "size of the damaged file", testkit.Must(g.fs.Stat(file))(t).Size, size)
		if n := len(readAll(t, g.eng, b)); n > 20 {
			t.Errorf("%d records of the other topic are left", n)
		}
		count := func() int {
			c := newConsumer(t, g.eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
			testkit.Check(t, c.Assign(a))
			n, last := 0, map[string]int64{}
			for range 100 {
				rs, err := c.Poll(t.Context(), 0)
				if err == nil && len(rs) == 0 {
					break
				}
				if err != nil {
					wantErr(t, err, stream.ErrCorrupt)
					testkit.Check(t, c.Seek(a, 68))
				}
				for _, r := range rs {
					n++
					last[string(r.Key)] = r.Offset
				}
			}
			testkit.Check(t, c.Close(t.Context()))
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
			g.wait(2 * time.Hour)
			if n := count(); n > 35 {
				t.Errorf("%d records are left", n)
			}
		}
		testkit.Eq(t, "events", len(g.seen.damages()), 1)
		g.reopen()
		g.keyed(a, 100, 5)
		g.wait(2 * time.Hour)
		if n := count(); n > 35 {
			t.Errorf("%d records are left", n)
		}
		// After SkipCorrupt the segment is still not rewritten, and it is not reported again.
		testkit.Check(t, g.eng.SkipCorrupt(t.Context(), a, 67, 68))
		n := len(g.seen.damages())
		g.keyed(a, 100, 5)
		g.wait(2 * time.Hour)
		testkit.Eq(t, "events", len(g.seen.damages()), n)
		testkit.Eq(t, "errors", len(readAll(t, g.eng, a)) < 35, true)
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
				g.wait(30 * time.Hour)
				if name == "deletion" {
					testkit.Check(t, trim(g.eng, a, 50))
					testkit.Eq(t, "log start", startOf(t, g.eng, a), 50)
					testkit.Check(t, trim(g.eng, a, -1))
				}
				if start := startOf(t, g.eng, a); start < 72 { // after the damage
					t.Errorf("the log starts at %d", start)
				}
				testkit.Eq(t, "end", endOf(t, g.eng, a), 100)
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
		eng := testkit.Must(stream.Open(dir, &stream.Options{MinFree: -1}))(t)
		create(t, eng, "a", 1)
		p := newProducer(t, eng, stream.ProducerConfig{})
		var rs []stream.Record
		for _, v := range []string{"x", "y", "z"} {
			rs = append(rs, stream.Record{Topic: "a", Value: bytes.Repeat([]byte(v), 3500)})
		}
		testkit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		read := func() ([]stream.Record, error) {
			c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: -1})
			return c.Poll(t.Context(), 10)
		}
		testkit.Eq(t, "records", len(testkit.Must(read())(t)), 3)
		testkit.Check(t, os.Truncate(filepath.Join(dir, "topics", "a-0", "00000000000000000000.log"), size))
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
		testkit.Eq(t, "records", n, 29)
		testkit.Eq(t, "holes", len(damage), 1)
		state := func() stream.PartitionState { return testkit.Must(g.eng.Admin().Health(t.Context(), a))(t)[0].State }
		testkit.Eq(t, "state", state(), stream.PartitionDamaged)
		testkit.Check(t, g.eng.SkipCorrupt(t.Context(), a, damage[0].From, damage[0].To))
		testkit.Eq(t, "state", state(), stream.PartitionOK)
		told := len(g.seen.damages())
		for range 2 {
			reports := 0
			testkit.Check(t, g.eng.Verify(t.Context(), func(*stream.CorruptError) { reports++ }))
			testkit.Eq(t, "reports", reports, 1)
			testkit.Eq(t, "state after Verify", state(), stream.PartitionOK)
			g.reopen()
		}
		testkit.Eq(t, "events", len(g.seen.damages()), told)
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
		testkit.Eq(t, "holes", len(damage), 2)
		testkit.Check(t, g.eng.SkipCorrupt(t.Context(), a, 1, 5))
		for _, to := range []int64{2, 5, 3} {
			testkit.Check(t, g.eng.SkipCorrupt(t.Context(), a, 1, to))
			for range 2 {
				n, damage := g.holes(a)
				testkit.Eq(t, "records", n, 5)
				testkit.Eq(t, "holes", len(damage), 0)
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
			g.wait(24 * time.Hour)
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
				testkit.Check(t, remove(g, a))
				testkit.Eq(t, "bounds", g.bounds(a), [2]int64{61, 61})
				testkit.Eq(t, "events", len(g.seen.damages()), 1)
			})
		})
	}
}
