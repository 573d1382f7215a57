package log

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A read-only log derives the writer's producer state from the newest valid snapshot and the batches after it, and
// skips damaged batches.
func TestReadProducers(t *testing.T) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1000 }
	l := e.open()
	defer l.Abandon()
	for i := range int32(30) {
		mustAppend(t, l, makeBatch([]record{val(int(i), 100)}, batch.Stamp{ProducerID: 1, BaseSequence: i}))
		if i%7 == 0 {
			mustAppend(t, l, txnBatch(int64(10+i), 0, 0, kv("k", "v")))
			mustMark(t, l, ending(int64(10+i), 0, i%2 == 0))
		}
	}
	mustAppend(t, l, txnBatch(5, 3, 0, kv("k", "open")))
	want := fmt.Sprintf("%+v", l.Producers())

	options := func() Options {
		o := e.options()
		o.ReadOnly, o.LogStart, o.RecoveryPoint, o.Dirty = true, UnknownStart, 0, false
		return o
	}
	look := func(what string) {
		t.Helper()
		r, err := Open(options())
		kit.Check(t, err)
		defer r.Abandon()
		if got, err := r.ReadProducers(); err != nil || fmt.Sprintf("%+v", got) != want {
			t.Fatalf("%s: %+v, %v\nwant %s", what, got, err, want)
		}
	}
	look("all is whole")
	snapshots := e.list(suffixSnapshot)
	newest := snapshots[len(snapshots)-1]
	e.edit(newest, func(b []byte) []byte { b[len(b)-1]++; return b })
	look("the newest snapshot is damaged")
	for _, name := range snapshots {
		e.edit(name, func([]byte) []byte { return nil })
	}
	look("no snapshot is whole")
	e.edit(e.list(suffixLog)[0], func(b []byte) []byte { b[70]++; return b }) // a record of producer 1, which has later ones
	look("a batch is damaged")
}

// If a read-only log cannot refresh, Verify still reports the damage found so far, and does not claim to have finished.
// (F7)
func TestVerifyThatCannotLookAgain(t *testing.T) {
	e := cleanEnv(t)
	l := e.open()
	put(t, l, "a=1", "b=1", "c=1", "d=1")
	e.close(l)
	e.flip(1)
	ro := e.readOnly()
	defer ro.Abandon()
	kit.Check(t, e.fs.Remove(fileName(e.options().Dir, 3, suffixLog)))
	var found []int64
	err := ro.Verify(t.Context(), func(d *kafka.CorruptError) { found = append(found, d.From) })
	if err == nil || !slices.Contains(found, 1) {
		t.Fatalf("F7: reported at %v, %v", found, err)
	}
}

// A lookup by time in a read-only log agrees with the writer, even after the writer has compacted or deleted the
// segments. (A13)
func TestOffsetForTimeBesideAWriter(t *testing.T) {
	for how, change := range map[string]func(t *testing.T, l *Log){
		"deletes":  func(t *testing.T, l *Log) { _ = l.TrimTo(t.Context(), 4) },
		"compacts": func(t *testing.T, l *Log) { mustCompact(t, l, 10_000) },
		"merges": func(t *testing.T, l *Log) {
			l.Configure(Settings{SegmentBytes: 64 << 10})
			mustCompact(t, l, 10_000)
		},
	} {
		t.Run(how, func(t *testing.T) {
			e := memEnv(t)
			size := int64(len(plain(record{key: []byte("a"), value: []byte("1"), ts: 1})))
			e.opts = func(o *Options) { o.SegmentBytes = 2 * size }
			l := e.open()
			defer l.Abandon()
			put(t, l, "a=1", "b=1", "b=2", "c=1", "a=2", "b=3", "d=1", "c=2", "x=1")
			wait(t, l)
			ro := e.readOnly(func(o *Options) { o.LogStart = UnknownStart })
			defer ro.Abandon()
			change(t, l)
			for at := int64(999); at < 1010; at++ {
				want, wok, err := l.OffsetForTime(at, math.MaxInt64)
				kit.Check(t, err)
				if got, ok, err := ro.OffsetForTime(at, math.MaxInt64); err != nil || got != want || ok != wok {
					t.Fatalf("A13: time %d: %+v %v, want %+v %v; %v", at, got, ok, want, wok, err)
				}
			}
		})
	}
}

// watchedFS calls changed after each change to the names in a directory.
type watchedFS struct {
	vfs.FS
	changed func(step string)
}

func (w watchedFS) Create(name string, capacity int64) (vfs.File, error) {
	defer w.changed("create " + name)
	return w.FS.Create(name, capacity)
}

func (w watchedFS) Rename(from, to string) error {
	defer w.changed("rename " + from)
	return w.FS.Rename(from, to)
}

func (w watchedFS) Remove(name string) error {
	defer w.changed("remove " + name)
	return w.FS.Remove(name)
}

// A read-only log takes no step of the writer for damage, whether it is opened after that step or before it.
func TestVerifyAtEachStepOfAWriter(t *testing.T) {
	e := cleanEnv(t)
	openReader := func() *Log {
		return e.readOnly(func(o *Options) { o.LogStart, o.RecoveryPoint = UnknownStart, 0 })
	}
	var earlier *Log
	options := e.options()
	options.FS = watchedFS{e.fs, func(step string) {
		if earlier == nil {
			return
		}
		for _, reader := range []*Log{earlier, openReader()} {
			kit.Check(t, reader.Verify(t.Context(), func(d *kafka.CorruptError) { t.Errorf("after %s: %v", step, d) }))
			reader.Abandon()
		}
		earlier = openReader()
	}}
	l := kit.Must(Open(options))(t)
	defer l.Abandon()
	put(t, l, "x=1")
	earlier = openReader()
	defer func() { earlier.Abandon() }()

	put(t, l, "a=1", "b=1", "b=2", "c=1", "a=2", "b=3", "d=1", "c=2")
	wait(t, l)
	mustCompact(t, l, 10_000)
	kit.Check(t, l.TrimTo(t.Context(), 2))
	put(t, l, "d=2", "e=1")
	wait(t, l)
	l.Configure(Settings{SegmentBytes: 64 << 10})
	if merged := mustCompact(t, l, 10_000); merged.Segments < 2 {
		t.Fatalf("no segments were merged: %+v", merged)
	}
}
