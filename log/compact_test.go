package log

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// cleanLogs is the number of random logs that TestCompactAsAModel compacts.
func cleanLogs() int { return kit.Rounds(100, 10_000) }

// Random logs match a model through compaction and reopening. Only superseded records, records without a key and
// expired tombstones are removed; the rest keep their offsets and contents. Retries are still detected, even after a
// kill without a snapshot and with the log start inside a segment. A lookup by time respects a limit inside a batch.
// (A12, C1, C3, A13)
func TestCompactAsAModel(t *testing.T) {
	n := cleanLogs()
	s := kit.Seed(t)
	r := rand.New(rand.NewPCG(s, 0))
	for i := range n {
		c := newCleanRun(t, rand.New(rand.NewPCG(r.Uint64(), 1)))
		if err := c.run(); err != nil {
			t.Fatalf("log %d from seed %d: %s: %v", i, s, c.step, err)
		}
	}
}

// With a key map that is too small, several passes give the result of one full pass. After a pass that ends inside a
// segment, max.compaction.lag.ms counts from the first uncompacted batch. (A12)
func TestCompactWithASmallMap(t *testing.T) {
	n := kit.Size(2, 4)
	s := kit.Seed(t)
	r := rand.New(rand.NewPCG(s, 0))
	for i := range n {
		c := newCleanRun(t, rand.New(rand.NewPCG(r.Uint64(), 2)))
		c.keys, c.segment = 2000+c.r.IntN(4000), 32<<10
		if err := c.narrow(); err != nil {
			t.Fatalf("log %d from seed %d: %s: %v", i, s, c.step, err)
		}
	}
}

// narrow runs passes that each fill the key map.
func (c *cleanRun) narrow() error {
	defer c.close()
	c.mapSize = 0
	c.l = c.e.open()
	for range 2 {
		c.step = "append"
		for range 200 + c.r.IntN(200) {
			if err := c.append(20); err != nil {
				return err
			}
		}
		passes := 0
		for {
			from := c.l.cleaned.Load()
			if err := c.compact(); err != nil {
				return err
			}
			if c.l.cleaned.Load() == from {
				break
			}
			passes++
			if c.r.IntN(4) == 0 {
				if err := c.reopen(); err != nil {
					return err
				}
			}
		}
		if passes < 2 {
			return fmt.Errorf("%d passes", passes)
		}
	}
	last := map[string]int{}
	for o, rec := range c.recs[:c.l.cleaned.Load()] {
		if old, ok := last[string(rec.key)]; ok && !rec.gone {
			return fmt.Errorf("A12: a key is at offsets %d and %d", old, o)
		}
		if !rec.gone {
			last[string(rec.key)] = o
		}
	}
	return c.finish()
}

// Trimming at any point of a pass fails neither the pass nor the log, and is not reported as damage. (A10, A12)
func TestCompactBesideTrim(t *testing.T) {
	n := 60
	s := kit.Seed(t)
	r := rand.New(rand.NewPCG(s, 0))
	for i := range n {
		c := newCleanRun(t, rand.New(rand.NewPCG(r.Uint64(), 3)))
		c.segment, c.keys = 1<<10, 5
		if err := c.beside(i + 1); err != nil {
			t.Fatalf("moment %d from seed %d: %s: %v", i+1, s, c.step, err)
		}
	}
}

// beside trims the log at the given moment of a pass.
func (c *cleanRun) beside(moment int) error {
	defer c.close()
	c.l = c.e.open()
	for range 30 {
		if err := c.append(1 + c.r.IntN(10)); err != nil {
			return err
		}
	}
	if c.r.IntN(2) == 0 {
		if err := c.reopen(); err != nil { // then nothing is open
			return err
		}
	}
	c.step = "compact and trim"
	at := c.r.Int64N(int64(len(c.recs)))
	paced := 0
	trim := func(int) error {
		if paced++; paced != moment {
			return nil
		}
		return c.l.TrimTo(context.Background(), at)
	}
	done, err := c.l.Compact(context.Background(), Compaction{
		Now: c.now, DeleteRetention: time.Hour, MapBytes: 1 << 20, Pace: trim,
	})
	if err != nil || len(done.Damaged) > 0 {
		return fmt.Errorf("%+v, %v", done, err)
	}
	c.l.Abandon()
	if c.l, err = Open(c.e.options()); err != nil {
		return err
	}
	c.e.whole(c.l)
	start := c.l.StartOffset()
	last := map[string]int64{}
	for o, rec := range c.recs {
		if rec.key != nil {
			last[string(rec.key)] = int64(o)
		}
	}
	have := map[string]int64{}
	recs, err := c.scan(start)
	for o := range recs {
		k := string(c.recs[o].key)
		if c.recs[o].key != nil {
			have[k] = max(have[k], o)
		}
	}
	for k, o := range last {
		if o >= start && have[k] != o {
			return fmt.Errorf("A12: the last record of %q is at %d, want %d", k, have[k], o)
		}
	}
	return err
}

// cleanEnv returns an env whose log has one segment for each record.
func cleanEnv(t *testing.T) *env {
	e := memEnv(t)
	each(e)
	return e
}

// put appends records "key=value"; without "=", tombstones.
func put(t *testing.T, l *Log, recs ...string) {
	t.Helper()
	for _, s := range recs {
		r := record{ts: 1000 + l.EndOffset()}
		key, value, ok := strings.Cut(s, "=")
		r.key = []byte(key)
		if ok {
			r.value = []byte(value)
		}
		mustAppend(t, l, plain(r))
	}
}

// left returns the log's records in the format of put.
func left(t *testing.T, l *Log) (recs []string) {
	t.Helper()
	got := kit.Must(readAll(l, l.StartOffset()))(t)
	for _, r := range got {
		s := string(r.key)
		if r.value != nil {
			s += "=" + string(r.value)
		}
		recs = append(recs, s)
	}
	return recs
}

func wantLeft(t *testing.T, l *Log, want ...string) {
	t.Helper()
	if got := left(t, l); !slices.Equal(got, want) {
		t.Fatalf("A12: the log holds %q, want %q", got, want)
	}
}

func mustCompact(t *testing.T, l *Log, now int64) Compacted {
	t.Helper()
	return kit.Must(l.Compact(context.Background(), Compaction{Now: now, DeleteRetention: time.Second}))(t)
}

// flip damages the last byte of a segment's file.
func (e *env) flip(base int64) {
	e.t.Helper()
	f, err := e.fs.Open(fileName(e.options().Dir, base, suffixLog), 0)
	kit.Check(e.t, err)
	b := make([]byte, 1)
	if _, err = f.ReadAt(b, f.Size()-1); err == nil {
		b[0] ^= 1
		_, err = f.WriteAt(b, f.Size()-1)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		e.t.Fatal(err)
	}
}

// A tombstone stays for DeleteRetention after the first pass that saw it. Its removal revives no older value. (A12)
func TestCompactTombstones(t *testing.T) {
	e := cleanEnv(t)
	l := e.open()
	defer func() { l.Abandon() }()
	put(t, l, "a=1", "b=1", "a", "c=1", "x=1")
	mustCompact(t, l, 10_000)
	wantLeft(t, l, "b=1", "a", "c=1", "x=1")
	put(t, l, "x=2")
	mustCompact(t, l, 10_999)
	wantLeft(t, l, "b=1", "a", "c=1", "x=1", "x=2") // x=2 is in the active segment
	e.close(l)
	l = e.open()
	put(t, l, "x=3")
	mustCompact(t, l, 11_000)
	wantLeft(t, l, "b=1", "c=1", "x=2", "x=3")
}

// A segment that is damaged stays as it is and is reported once; the others are compacted. (A8, A12)
func TestCompactLeavesDamageAlone(t *testing.T) {
	e := cleanEnv(t)
	l := e.open()
	put(t, l, "a=1", "b=1", "a=2", "b=2", "a=3", "x=1")
	e.close(l)
	e.flip(2)
	name := fileName(e.options().Dir, 2, suffixLog)
	before, err := readFile(e.fs, name)
	kit.Check(t, err)
	l = e.open()
	defer func() { l.Abandon() }()
	done := mustCompact(t, l, 10_000)
	if len(done.Damaged) != 1 || !errors.Is(done.Damaged[0], kafka.ErrCorrupt) {
		t.Fatalf("%+v", done)
	}
	put(t, l, "x=2", "x=3")
	if done = mustCompact(t, l, 10_000); len(done.Damaged) != 0 {
		t.Fatalf("reported again: %+v", done)
	}
	if after, err := readFile(e.fs, name); err != nil || !bytes.Equal(after, before) {
		t.Fatalf("A8: the damaged segment was changed: %v", err)
	}
	c := l.NewCursor(3)
	defer c.Close()
	recs, err := readAll(l, 3)
	if err != nil || len(recs) != 4 || string(recs[0].value) != "2" || string(recs[1].value) != "3" {
		t.Fatalf("%d records from 3 on, %v", len(recs), err)
	}
	if _, err := readAll(l, 0); !errors.Is(err, kafka.ErrCorrupt) {
		t.Fatalf("A8: reading the damage: %v", err)
	}
}

// While a segment cannot be compacted, later tombstones stay: it may hold older values of their keys. (A12)
func TestCompactKeepsTombstonesBehindDamage(t *testing.T) {
	e := memEnv(t)
	size := int64(len(plain(record{key: []byte("a"), value: []byte("1"), ts: 1})))
	e.opts = func(o *Options) { o.SegmentBytes = 2 * size }
	l := e.open()
	put(t, l, "a=1", "b=1", "a", "c=1", "x=1")
	e.close(l)
	e.flip(0) // b=1
	l = e.open()
	defer func() { l.Abandon() }()
	for i := range int64(4) {
		mustCompact(t, l, 10_000*(i+1))
		put(t, l, "x=2", "x=3", "x=4")
	}
	recs := kit.Must(readAll(l, 2))(t)
	for _, r := range recs {
		if string(r.key) == "a" {
			return
		}
	}
	t.Fatalf("A12: of %d records none is the tombstone of a, and a=1 is there", len(recs))
}

// Compaction stops at the first segment with a record younger than min.compaction.lag.ms.
func TestCompactMinLag(t *testing.T) {
	e := cleanEnv(t)
	l := e.open()
	defer l.Abandon()
	put(t, l, "a=1", "a=2", "a=3", "a=4", "a=5") // at 1000 to 1004 ms
	lag := Compaction{Now: 2001, MinLag: 999 * time.Millisecond}
	if d := l.Uncompacted(lag.Now, lag.MinLag); d.Oldest != 1000 || d.Dirty == 0 {
		t.Fatalf("%+v", d)
	}
	done, err := l.Compact(context.Background(), lag)
	if err != nil || done.To != 3 {
		t.Fatalf("%+v, %v", done, err)
	}
	wantLeft(t, l, "a=3", "a=4", "a=5")
	lag.Now++
	if _, err = l.Compact(context.Background(), lag); err != nil {
		t.Fatal(err)
	}
	wantLeft(t, l, "a=4", "a=5")
}

// A pass that is cancelled, or whose log is closed, at any point leaves the log unchanged or partly compacted. It
// leaves no temporary file and returns no internal error.
func TestCompactIsEnded(t *testing.T) {
	stop := errors.New("stop")
	for _, how := range []string{"pace", "ready", "context", "abandon"} {
		for at := 1; ; at++ {
			e := cleanEnv(t)
			l := e.open()
			put(t, l, "a=1", "b=1", "a=2", "b=2", "c", "a=3", "x=1")
			ctx, cancel := context.WithCancel(context.Background())
			n := 0
			hit := func(is string) error {
				if n++; how != is && (is != "pace" || how == "ready") || n != at {
					return nil
				}
				switch how {
				case "context":
					cancel()
					return nil
				case "abandon":
					l.Abandon()
					return nil
				}
				return stop
			}
			c := Compaction{Now: 10_000, DeleteRetention: time.Second, Pace: func(int) error { return hit("pace") }}
			if how == "ready" {
				c.Pace, c.Ready = nil, func() error { return hit("ready") }
			}
			_, err := l.Compact(ctx, c)
			cancel()
			if err == nil {
				break // at is after the last step
			}
			if want := map[string]error{
				"pace": stop, "ready": stop, "context": context.Canceled, "abandon": kafka.ErrClosed,
			}[how]; !errors.Is(err, want) {
				t.Fatalf("%s %d: %v", how, at, err)
			}
			if how != "abandon" {
				e.whole(l)
				l.Abandon()
			}
			e.epoch++
			l = e.open()
			e.whole(l)
			mustCompact(t, l, 10_000)
			wantLeft(t, l, "b=2", "c", "a=3", "x=1")
			e.whole(l)
			l.Abandon()
		}
	}
}

// Small segments are merged. A segment that loses no record is not rewritten.
func TestCompactMakesFewSegments(t *testing.T) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 200 }
	l := e.open()
	defer l.Abandon()
	put(t, l, "a=1", "b=1", "c=1", "a=2", "b=2", "c=2", "d=1", "e=1", "x=1")
	mustCompact(t, l, 1)
	put(t, l, "x=2", "x=3", "x=4", "x=5")
	mustCompact(t, l, 1)
	wantLeft(t, l, "a=2", "b=2", "c=2", "d=1", "e=1", "x=4", "x=5")
	bases := e.bases()
	if bases[1] < 4 {
		t.Fatalf("A12: small segments were left: %v", bases)
	}
	full := bases[:3] // they lose no more records, and no two fit one segment
	before := e.fileIDs(full)
	put(t, l, "y=1", "y=2", "y=3")
	if done := mustCompact(t, l, 1); done.Segments == 0 {
		t.Fatalf("the pass had nothing to do: %+v", done)
	}
	if after := e.fileIDs(full); !slices.Equal(after, before) {
		t.Fatalf("segments %v were written anew though nothing went from them: their files were %v, now %v",
			full, before, after)
	}
}

// fileIDs returns the identities of the segment files. A rewritten file gets a new one.
func (e *env) fileIDs(bases []int64) (ids []uint64) {
	e.t.Helper()
	for _, base := range bases {
		info := kit.Must(e.fs.Stat(fileName(e.options().Dir, base, suffixLog)))(e.t)
		ids = append(ids, info.ID)
	}
	return ids
}

// A pass does not use the disk space that must stay free. (F2)
func TestCompactLeavesSpaceFree(t *testing.T) {
	e, disk := simEnv(t)
	each(e)
	l := e.open()
	put(t, l, "a=1", "a=2", "x=1")
	e.close(l)
	e.opts = func(o *Options) { o.SegmentBytes, o.MinFree = 1, 4<<20 }
	l = e.open()
	defer l.Abandon()
	disk.SetFree(1 << 20)
	if _, err := l.Compact(context.Background(), Compaction{Now: 1}); !errors.Is(err, kafka.ErrDiskFull) {
		t.Fatal(err)
	}
	wantLeft(t, l, "a=1", "a=2", "x=1")
	e.whole(l)
}

// A segment that cannot be opened is reported, and no pass stops at it. It is compacted once it can be opened. (A12)
func TestCompactPassesOverWhatCannotBeOpened(t *testing.T) {
	e, fsys := pickyEnv(t)
	each(e)
	l := e.open()
	put(t, l, "a=1", "b=1", "a=2", "b=2", "a=3", "c=1", "c=2", "x=1")
	e.close(l)
	bad := fileName(e.options().Dir, 2, suffixLog)
	fsys.refuse = func(op, name string) error {
		if op == "open" && name == bad {
			return syscall.EIO
		}
		return nil
	}
	l = e.open()
	reports, to := 0, int64(0)
	for range 3 {
		done := mustCompact(t, l, 10_000)
		reports, to = reports+len(done.Damaged), done.To
	}
	if reports != 1 || to != 7 {
		t.Errorf("A12: reported %d times, and the keys up to %d have had their turn", reports, to)
	}
	recs, err := readAll(l, 3)
	if err != nil || len(recs) != 4 { // b=2, a=3, c=2, x=1
		t.Fatalf("A12: %d records behind the segment, %v", len(recs), err)
	}
	e.close(l)
	fsys.refuse = func(string, string) error { return nil }
	l = e.open()
	defer l.Abandon()
	put(t, l, "x=2")
	mustCompact(t, l, 10_000)
	wantLeft(t, l, "b=2", "a=3", "c=2", "x=1", "x=2")
}

// A deleted key stays deleted when a damaged segment with an older value becomes readable after the tombstone has
// expired. (A12)
func TestDeletedKeyStaysDeletedWhenDamageHeals(t *testing.T) {
	e := cleanEnv(t)
	l := e.open()
	put(t, l, "k=old", "a=1", "k", "b=1", "x=1")
	e.close(l)
	name := fileName(e.options().Dir, 0, suffixLog)
	before := kit.Must(readFile(e.fs, name))(t)
	e.flip(0)
	l = e.open()
	for i := range int64(3) {
		mustCompact(t, l, 10_000*(i+1))
		put(t, l, "x=2")
	}
	e.close(l)
	kit.Check(t, writeFile(e.fs, name, before, true))
	for i := range int64(4) { // restarts
		l = e.open()
		for k := range int64(3) {
			put(t, l, "x=3")
			mustCompact(t, l, 100_000*(3*i+k+1))
			var last []byte
			recs := kit.Must(readAll(l, 0))(t)
			for _, r := range recs {
				if string(r.key) == "k" {
					last = r.value
				}
			}
			if last != nil {
				t.Fatalf("A12: k=%s is back after restart %d", last, i)
			}
		}
		e.close(l)
	}
}

// A pass with unlimited memory terminates, with the same result as one with little memory. (A12)
func TestCompactWithAMapOfAnySize(t *testing.T) {
	for _, size := range []int64{0, 1 << 20, 1 << 40, 1 << 60, 1 << 61, 1 << 62, math.MaxInt64} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			l := cleanEnv(t).open()
			defer l.Abandon()
			put(t, l, "a=1", "b=1", "a=2", "b=2", "a=3", "x=1")
			ends(t, l, "the pass", func() {
				done, err := l.Compact(t.Context(), Compaction{Now: 10_000, MapBytes: size})
				if err != nil || done.To != 5 || done.More {
					t.Errorf("%+v, %v", done, err)
				}
			})
			wantLeft(t, l, "b=2", "a=3", "x=1")
		})
	}
}

// The map starts at its limit if there are more keys than that, even more than an int can count.
func TestKeyMapForAnyNumberOfKeys(t *testing.T) {
	for keys, slots := range map[int64]int{0: 1024, 870: 1024, 871: 2048, 1 << 31: 65536, math.MaxInt64: 65536} {
		kit.Eq(t, fmt.Sprint("slots for ", keys), len(newKeyMap(0, keys, 1<<20).slots), slots)
	}
}

// A swap that fails halfway fails the log. Readers of the replaced segments, lookups, Verify and later passes return
// the error, and the reopened log is complete. (F4)
func TestSwapFailsHalfWay(t *testing.T) {
	for at := 1; at <= 3; at++ { // the syncs of the directory in a swap
		t.Run(fmt.Sprint(at), func(t *testing.T) {
			e, fsys := pickyEnv(t)
			e.opts = func(o *Options) { o.SegmentBytes = 1 }
			l := e.open()
			put(t, l, "a=1", "b=1", "a=2", "b=2", "c=1", "d=1", "x=1")
			e.close(l)
			e.opts = func(o *Options) { o.Files = NewFileBudget(1) }
			l = e.open()
			ready := false
			compact := func() (err error) {
				_, err = l.Compact(t.Context(), Compaction{Now: 10_000, Ready: func() error { ready = true; return nil }})
				return err
			}
			syncs := 0
			fsys.refuse = func(op, _ string) error {
				if op == "syncdir" && ready {
					if syncs++; syncs == at {
						return syscall.EIO
					}
				}
				return nil
			}
			failed := func(what string, fn func() error) {
				t.Helper()
				ends(t, l, what, func() {
					if err := fn(); !errors.Is(err, kafka.ErrPartitionFailed) {
						t.Errorf("F4: %s: %v", what, err)
					}
				})
			}
			failed("the pass", compact)
			if syncs < at {
				t.Fatalf("%d syncs", syncs)
			}
			if recs, err := readAll(l, 4); len(recs) != 3 && !errors.Is(err, kafka.ErrPartitionFailed) {
				// others' files need room
				t.Fatalf("%d records, %v", len(recs), err)
			}
			failed("a reader", func() error { _, err := readAll(l, 0); return err })
			failed("a lookup by time", func() error { _, _, err := l.OffsetForTime(1000, math.MaxInt64); return err })
			failed("a second pass", compact)
			ends(t, l, "Verify", func() { _ = l.Verify(context.Background(), func(*kafka.CorruptError) {}) })
			next, err := e.reopenFailed(l)
			l.Abandon()
			kit.Check(t, err)
			defer next.Abandon()
			mustCompact(t, next, 10_000)
			wantLeft(t, next, "a=2", "b=2", "c=1", "d=1", "x=1")
			e.whole(next)
		})
	}
}
