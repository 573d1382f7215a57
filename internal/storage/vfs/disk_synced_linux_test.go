package vfs

import (
	"bytes"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A file that is synced often is written with pwrite into zeroed blocks. Bulk writes pay for neither.
func TestSyncedWritesAvoidTheMapping(t *testing.T) {
	f := mapped(t, testDisk(t), 64<<20)
	kit.Check(t, f.Reserve(16<<20))
	var off int64
	write := func(n int) (stored bool) {
		before := f.written
		off += int64(kit.Must(f.WriteAt(make([]byte, n), off))(t))
		return f.written == before
	}
	kit.Eq(t, "the first write is a store", write(100), true)
	for range zerosAfter {
		kit.Eq(t, "zeros up to", f.pace.blank, off)
		kit.Check(t, f.Sync())
		kit.Eq(t, "a synced write is a store", write(100), false)
	}
	kit.Eq(t, "zeros up to", f.pace.blank, zerosAhead)
	for range bulkWrites {
		write(200)
	}
	kit.Eq(t, "one of many writes is a store", write(100), true)
	kit.Eq(t, "zeros up to", f.pace.blank, off)
	kit.Check(t, f.Sync())
	kit.Eq(t, "a write after a bulk sync is a store", write(100), true)
	kit.Check(t, f.Sync())
	kit.Eq(t, "a large write is a store", write(bulkBytes), true)
	for range 2 {
		kit.Check(t, f.Sync())
		write(100)
	}
	kit.Eq(t, "a write between syncs is a store", write(bulkOverlap), false)
	f.syncing.Store(true)
	kit.Eq(t, "the same during a sync is a store", write(bulkOverlap), true)
}

// The zeros ahead never overwrite data or grow the file, wherever the writes go, also after Truncate and Open.
func TestZerosAheadChangeNothing(t *testing.T) {
	r, d := kit.Rand(t), testDisk(t)
	f := mapped(t, d, 64<<20)
	var model []byte
	for step := range 1000 {
		switch n := r.IntN(50); {
		case n < 5 || len(model) < 1000:
			model = append(model, make([]byte, r.IntN(20_000))...)
			kit.Check(t, f.Reserve(int64(len(model))))
		case n == 5:
			model = model[:r.IntN(len(model))]
			kit.Check(t, f.Truncate(int64(len(model))))
		case n == 6:
			kit.Check(t, f.Close())
			f = kit.Must(d.Open(f.name, 64<<20))(t).(*diskFile)
			f.pace.small = zerosAfter // before random writes have reached the end
		default:
			p, off := bytes.Repeat([]byte{byte(n)}, 1+r.IntN(500)), r.IntN(len(model)-500)
			copy(model[off:], p)
			kit.Must(f.WriteAt(p, int64(off)))(t)
			f.syncs.Add(1) // as Sync does
		}
		if step%20 == 19 && !bytes.Equal(kit.Must(os.ReadFile(f.name))(t), model) {
			t.Fatalf("the file differs from the model after step %d", step)
		}
	}
	kit.Check(t, f.Close())
}

// A synced write does not hide that another program has truncated the file.
func TestSyncedWriteAfterForeignTruncate(t *testing.T) {
	f := mapped(t, testDisk(t), 1<<20)
	kit.Check(t, f.Reserve(1<<20))
	kit.Must(f.WriteAt([]byte("one"), 0))(t)
	kit.Check(t, f.Sync())
	kit.Check(t, os.Truncate(f.name, 0))
	if _, err := f.WriteAt([]byte("two"), 3); !errors.Is(err, ErrFault) {
		t.Fatalf("the write returned %v", err)
	}
}

// A file that only the background syncs keeps its mapping, unless it gets next to no writes.
func TestRareSyncsKeepTheMapping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w writePace
		pwriteAfter := func(writes int, d time.Duration) bool {
			for range writes {
				w.count(100, 0, false)
			}
			time.Sleep(d)
			w.restart(w.syncs + 1)
			return w.synced
		}
		kit.Eq(t, "pwrite after 1 write a second", pwriteAfter(1, time.Second), true)
		kit.Eq(t, "pwrite after 64 writes a second", pwriteAfter(64, time.Second), false)
		kit.Eq(t, "pwrite after 64 writes a millisecond", pwriteAfter(64, time.Millisecond), true)
	})
}

// One of many files gets no mapping for large writes, and no pages ahead of small ones, until it takes many bytes.
func TestOneOfManyFiles(t *testing.T) {
	d := testDisk(t)
	for range fewWriters {
		mapped(t, d, 1<<20)
	}
	f := mapped(t, d, 64<<20)
	kit.Check(t, f.Reserve(16<<20))
	var off int64
	write := func(n int) (stored bool) {
		before := f.written
		off += int64(kit.Must(f.WriteAt(make([]byte, n), off))(t))
		return f.written == before
	}
	write(largeWrite)
	kit.Eq(t, "mapped after a large write", f.writer.Load() != nil, false)
	write(100)
	for range 1000 {
		kit.Eq(t, "a small write is a store", write(100), true)
	}
	kit.Eq(t, "pages are asked for up to", f.ahead.target.Load(), 0)
	kit.Eq(t, "a large write is a store", write(largeWrite), false)
	kit.Eq(t, "a bulk write is a store", write(bulkBytes), true)
	kit.Eq(t, "pages are asked for", f.ahead.target.Load() > off, true)

	// A pwrite would hide that another program has truncated the file.
	other := mapped(t, d, 1<<20)
	kit.Check(t, other.Reserve(1<<20))
	kit.Check(t, os.Truncate(other.name, 0))
	_, err := other.WriteAt(make([]byte, largeWrite), 4096)
	_, isFault := errors.AsType[*FaultError](err)
	kit.Eq(t, "a fault", isFault, true)

	kit.Check(t, other.Close())
	kit.Check(t, f.Close())
	kit.Eq(t, "many writers after Close", d.hasManyWriters(), false)
}
