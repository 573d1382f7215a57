package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// Verify finds nothing in an intact directory, after a clean or unclean shutdown. The test covers moved log starts,
// compacted topics, restarts and named producers, and concurrent producers, retention and compaction.
func TestVerifyOfAHealthyDirectory(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		ctx := t.Context()
		options := func(o *stream.Options) { o.CleanInterval = time.Millisecond }
		eng := g.Open(options)
		verify := func() {
			t.Helper()
			kit.Check(t, eng.Verify(context.Background(), func(e *stream.CorruptError) { t.Error(e) }))
		}
		verify()
		rig.CreateWithSmallSegments(t, eng, "plain", 2)
		rig.CreateWithSmallSegments(t, eng, "empty", 2)
		kit.Check(t, eng.Admin().CreateTopic(ctx, "old", stream.TopicConfig{SegmentBytes: 1 << 10, RetentionBytes: 4000}))
		kit.Check(t, eng.Admin().CreateTopic(ctx, "keys", stream.TopicConfig{
			SegmentBytes: 1 << 10, Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		}))
		write := func(n int) {
			p := kit.Must(eng.NewProducer(context.Background(),
				stream.ProducerConfig{Name: "n", Acks: stream.AcksWritten}))(t)
			for i := range n {
				for _, topic := range []string{"plain", "old", "keys"} {
					if _, err := p.ProduceSync(context.Background(), &stream.Record{
						Topic: topic, Key: fmt.Append(nil, i%9), Value: bytes.Repeat([]byte("v"), i%300),
					}); err != nil {
						t.Error(err)
						return
					}
				}
			}
			rig.Report(t, p.Close(context.Background()))
		}
		write(50)
		verify()
		kit.Check(t, trim(eng, rig.TP("plain", 0), 13))
		verify()
		eng = g.Reopen(options)
		verify()
		done := make(chan struct{})
		go func() {
			defer close(done)
			n := 400
			if g.Disk {
				n = 60
			}
			write(n)
		}()
		for running := true; running; {
			select {
			case <-done:
				running = false
			default:
			}
			verify()
		}
		if g.Sim != nil {
			next := g.Sim.Crash()
			kit.Check(t, eng.Close())
			g.FS, g.Sim, g.Eng = next, next, nil
			eng = g.Open(options)
			verify()
		}
		gone, cancel := context.WithCancel(ctx)
		cancel()
		kit.Is(t, eng.Verify(gone, func(*stream.CorruptError) {}), context.Canceled)
		kit.Check(t, eng.Close())
		kit.Is(t, eng.Verify(ctx, func(*stream.CorruptError) {}), stream.ErrClosed)
	})
}

// Verify reports each damaged spot once, with file, position and offsets, and nothing else. It covers records, indexes,
// time indexes, producer snapshots and skipped ranges. Its findings update the partition's state (F7).
func TestVerifyReportsAllDamage(t *testing.T) {
	w := rig.NewDamagedDir(t)
	eng := w.Open()
	for _, topic := range []string{"a", "b", "c", "whole"} {
		rig.CreateWithSmallSegments(t, eng, topic, 2)
		for i := range int32(2) {
			w.Write(rig.TP(topic, i), 0, 100)
		}
	}
	a, b, c := rig.TP("a", 0), rig.TP("b", 1), rig.TP("c", 0)
	w.Close()
	var want []string
	harm := func(p stream.TopicPartition, offset int64) {
		at := w.Batch(p, offset)
		w.Flip(at.File, at.Pos+at.Size-1)
		want = append(want, rig.WithoutReason(&stream.CorruptError{
			TopicPartition: p, From: at.Base, To: at.Next, File: at.File, Pos: at.Pos,
		}))
	}
	harm(a, 17)
	harm(a, 18)
	harm(a, 64)
	harm(b, 5)
	harm(c, 0)
	harm(c, 99)
	want[0] = strings.Replace(want[0], "[17,18)", "[17,19)", 1) // adjacent ranges may be merged
	both := want[1]
	want = slices.Delete(want, 1, 2)
	gone := w.Files(b, ".log")[3]
	var lost [2]int64
	for _, p := range w.Batches(b) {
		if p.File == gone {
			if p.Pos == 0 {
				lost[0] = p.Base
			}
			lost[1] = p.Next
		}
	}
	kit.Check(t, os.Remove(gone))
	eng = w.Open()
	found := w.Verify()
	// Two adjacent batches may be reported together or separately. The missing file is reported by name.
	for i, f := range found {
		if f == strings.Replace(want[0], "[17,19)", "[17,18)", 1) {
			found[i] = want[0]
		}
	}
	found = slices.DeleteFunc(found, func(f string) bool { return f == both })
	missing := fmt.Sprintf("%v [%d,%d)", b, lost[0], lost[1])
	n := len(found)
	found = slices.DeleteFunc(found, func(f string) bool { return strings.HasPrefix(f, missing) })
	kit.Eq(t, "reports of the missing file", n-len(found), 1)
	slices.Sort(found)
	slices.Sort(want)
	kit.Eq(t, "reports", strings.Join(found, "\n"), strings.Join(want, "\n"))
	for _, h := range kit.Must(eng.Admin().Health(t.Context()))(t) {
		is := h.TopicPartition == a || h.TopicPartition == b || h.TopicPartition == c
		kit.Eq(t, fmt.Sprint("damaged ", h.TopicPartition), h.State == stream.PartitionDamaged, is)
	}
	// The result is the same on a second call, and after one range is skipped.
	kit.Check(t, eng.SkipCorrupt(t.Context(), a, 64, 65))
	if again := w.Verify(); len(again) != n {
		t.Errorf("%d reports, and now %d", n, len(again))
	}
}

// For a damaged hint file, Verify reports the file and no offsets. Readers are unaffected (F7, A14).
func TestVerifyReportsDamagedHints(t *testing.T) {
	for _, suffix := range []string{".index", ".timeindex", ".snapshot"} {
		for _, how := range []string{"flipped", "cut"} {
			t.Run(suffix+" "+how, func(t *testing.T) {
				w := rig.NewDamagedDir(t)
				eng := w.Open()
				kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{
					SegmentBytes: 4 << 10, Config: map[string]string{"index.interval.bytes": "256"},
				}))
				a := rig.TP("a", 0)
				w.Write(a, 0, 200)
				w.Close()
				files := w.Files(a, suffix)
				if len(files) < 2 {
					t.Fatalf("files %v", files)
				}
				file := files[len(files)-2]
				w.Change(file, func(b []byte) []byte {
					if how == "cut" {
						return b[:len(b)-3]
					}
					b[len(b)/2] ^= 0x55
					return b
				})
				eng = w.Open()
				found := w.Verify()
				if len(found) == 0 || !strings.Contains(strings.Join(found, "\n"), filepath.ToSlash(file)) {
					// Open may have rebuilt the file, in which case it is intact.
					b := kit.Must(os.ReadFile(file))(t)
					t.Errorf("the damage is not reported; the file has %d bytes; reports %v", len(b), found)
				}
				for _, f := range found {
					var from, to int64
					if _, err := fmt.Sscanf(f[strings.Index(f, "["):], "[%d,%d)", &from, &to); err != nil || from != to {
						t.Errorf("report %s", f)
					}
				}
				kit.Eq(t, "records", w.Read(a).Values, rig.Numbers(0, 200))
				h := kit.Must(eng.Admin().Health(t.Context(), a))(t)
				kit.Eq(t, "state", h[0].State, stream.PartitionOK)
			})
		}
	}
}

// flipBit changes a byte of a file, if it is there: the metadata store may have compacted it away, or have just begun
// to write it.
func flipBit(t *testing.T, name string, at func(size int64) int64) {
	t.Helper()
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	kit.Check(t, err)
	defer f.Close()
	var b [1]byte
	size := kit.Must(f.Stat())(t).Size()
	pos := at(size)
	if pos >= size {
		return
	}
	kit.Must(f.ReadAt(b[:], pos))(t)
	b[0] ^= 0x10
	kit.Must(f.WriteAt(b[:], pos))(t)
}

// Metadata damage is reported without a partition or offsets: by Open, or by Verify if it happens while the engine runs
// (F7).
func TestVerifyReportsDamagedMetadata(t *testing.T) {
	kit.Slow(t)
	synctest.Test(t, verifyDamagedMetadata)
}

func verifyDamagedMetadata(t *testing.T) {
	for _, running := range []bool{false, true} {
		told := 0
		for try := range 6 {
			w := rig.NewDamagedDir(t)
			eng := w.Open()
			rig.CreateWithSmallSegments(t, eng, "a", 2)
			w.Write(rig.TP("a", 0), 0, 100)
			w.Close()
			w.Open()
			w.Write(rig.TP("a", 1), 0, 100)
			w.Close()
			damage := func() {
				tables := kit.Must(filepath.Glob(filepath.Join(w.Dir, "meta", "*.sst")))(t)
				if len(tables) == 0 {
					t.Fatal("no tables")
				}
				for _, f := range tables {
					flipBit(t, f, func(size int64) int64 { return 10 + int64(try)*size/20 })
				}
			}
			if !running {
				damage()
			}
			eng, err := stream.Open(w.Dir, &stream.Options{MinFree: -1})
			if err != nil {
				kit.Is(t, err, stream.ErrCorrupt)
				told++
				continue
			}
			if running {
				synctest.Wait() // a compaction would replace the damaged tables by what it has already read
				damage()
			}
			found := 0
			err = eng.Verify(t.Context(), func(e *stream.CorruptError) {
				if e.From == -1 && e.To == -1 && e.Topic == "" && strings.Contains(e.File, "meta") {
					found++
				}
			})
			if err != nil && !errors.Is(err, stream.ErrCorrupt) && !errors.Is(err, stream.ErrMetaFailed) {
				t.Errorf("verify: %v", err)
			}
			if found > 0 {
				told++
			}
			_ = eng.Close()
		}
		if told < 4 {
			t.Errorf("%d of 6 damaged stores were told of (damaged under the engine: %t)", told, running)
		}
	}
}

// Removing the directory of a running engine causes errors, not a crash. Producers, consumers, the cleaner, Verify and
// Close return. The next engine starts empty or reports what is missing (F1, F7).
func TestDirectoryRemovedUnderTheEngine(t *testing.T) {
	kit.Slow(t)
	if runtime.GOOS == "windows" {
		t.Skip("files that are open cannot be removed")
	}
	for _, what := range []string{"all", "topics", "partition", "segments"} {
		t.Run(what, func(t *testing.T) {
			dir := t.TempDir()
			data := filepath.Join(dir, "data")
			eng := kit.Must(stream.Open(data, &stream.Options{MinFree: -1, CleanInterval: time.Millisecond}))(t)
			ctx := t.Context()
			kit.Check(t, eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{SegmentBytes: 1 << 10, RetentionBytes: 20_000}))
			kit.Check(t, eng.Admin().CreateTopic(ctx, "k", stream.TopicConfig{
				SegmentBytes: 1 << 10, Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
			}))
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
			write := func(n int) (failed int) {
				for i := range n {
					for _, topic := range []string{"a", "k"} {
						if _, err := p.ProduceSync(ctx, &stream.Record{
							Topic: topic, Key: fmt.Append(nil, i%4), Value: []byte("some value of a record"),
						}); err != nil {
							failed++
						}
					}
				}
				return failed
			}
			kit.Eq(t, "failures", write(100), 0)
			switch what {
			case "all":
				_ = os.RemoveAll(data) // the cleaner may create a file meanwhile
			case "topics":
				_ = os.RemoveAll(filepath.Join(data, "topics"))
			case "partition":
				_ = os.RemoveAll(filepath.Join(data, "topics", "a-0"))
			case "segments":
				for _, f := range kit.Must(filepath.Glob(filepath.Join(data, "topics", "*", "*")))(t) {
					_ = os.Remove(f)
				}
			}
			var wg sync.WaitGroup
			for i := range 3 {
				wg.Go(func() {
					c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: i == 0, MaxWait: -1})
					if err != nil {
						return
					}
					_ = c.Assign(rig.TP("a", 0), rig.TP("k", 0))
					for range 50 {
						rs, _ := c.Poll(ctx, 10)
						for _, r := range rs {
							if string(r.Value) != "some value of a record" {
								t.Errorf("value %q", r.Value)
							}
						}
					}
					_ = c.Close(ctx)
				})
			}
			failed := write(200)
			wg.Wait()
			if failed == 0 && what != "segments" {
				t.Error("the damage is not reported")
			}
			_ = eng.Verify(ctx, func(*stream.CorruptError) {})
			_, _ = eng.Admin().StartOffsets(ctx, rig.TP("a", 0))
			_ = trim(eng, rig.TP("a", 0), -1)
			_ = eng.Admin().AlterTopic(ctx, "a", map[string]string{"retention.bytes": "1"})
			_ = eng.Admin().DeleteTopic(ctx, "k")
			_ = eng.Close()
			again, err := stream.Open(data, &stream.Options{MinFree: -1})
			if err != nil {
				if !errors.Is(err, stream.ErrCorrupt) {
					t.Errorf("open: %v", err)
				}
				return
			}
			_, _ = again.Admin().EndOffsets(ctx, rig.TP("a", 0))
			kit.Check(t, again.Close())
		})
	}
}
