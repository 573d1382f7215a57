package vfs

import (
	"bytes"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// zerosFile is a file of 64 MiB, on a file system that gains from both kinds of zeros.
type zerosFile struct {
	*diskFile
	t *testing.T
}

func newZerosFile(t *testing.T) zerosFile {
	f := newDiskFile(t, testDisk(t), 64<<20)
	f.kind = fileSystem{inPlace: true, hasLargeFolios: true}
	kit.Check(t, f.Reserve(64<<20))
	return zerosFile{f, t}
}

// append makes so many writes of n bytes, and returns how many zeros have been written beyond them.
func (f zerosFile) append(writes, n int) (ahead int64) {
	for range writes {
		kit.Must(f.WriteAt(make([]byte, n), f.written.Load()))(f.t)
	}
	return f.pace.blank - f.written.Load()
}

// A writer that syncs after each small write fills the blocks ahead. One that only the background syncs does not.
func TestZerosAheadOfSmallSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newZerosFile(t)
		for range zerosAfter {
			kit.Eq(t, "zeros before it is a habit", f.append(1, 100), 0)
			f.syncs.Add(1)
		}
		kit.Eq(t, "zeros", f.append(1, 100), zerosAhead-f.written.Load())

		f = newZerosFile(t)
		for range 2 * zerosAfter {
			kit.Eq(t, "zeros between rare syncs", f.append(rareWrites, 100), 0)
			time.Sleep(rareSync)
			f.syncs.Add(1)
		}
	})
}

// A writer in bulk writes zeros to the end of a large folio, which a sync would waste if it came often.
func TestZerosAheadOfBulkWrites(t *testing.T) {
	f := newZerosFile(t)
	kit.Eq(t, "zeros at the start", f.append(50, 16_000), 0)
	if ahead := f.append(250, 16_000); ahead == 0 || ahead > f.written.Load()/foliosPerSync || f.pace.blank%leastFolio != 0 {
		t.Fatalf("%d zeros, up to %d", ahead, f.pace.blank)
	}
	f = newZerosFile(t)
	for range 10 {
		kit.Eq(t, "zeros between frequent syncs", f.append(30, 16_000), 0)
		f.syncs.Add(1)
	}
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
		case n == 7: // as a writer in bulk
			f.pace.small, f.pace.before = 0, 64<<20
			model = append(model, make([]byte, 200_000)...)
			kit.Check(t, f.Reserve(int64(len(model))))
			p, off := bytes.Repeat([]byte{7}, 4000), r.IntN(len(model)-4000)
			copy(model[off:], p)
			kit.Must(f.WriteAt(p, int64(off)))(t)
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

// Writes do not hide that another program has truncated the file. The first after a sync tells, or the first that ends a page.
func TestWriteAfterForeignTruncate(t *testing.T) {
	for _, isSynced := range []bool{true, false} {
		f := newZerosFile(t)
		f.append(1, 3)
		next := make([]byte, 5000)
		if isSynced {
			kit.Check(t, f.Sync())
			next = next[:3]
		}
		kit.Check(t, os.Truncate(f.name, 0))
		for range 2 {
			_, err := f.WriteAt(next, 3)
			wantFault(t, err, f.name, 3)
		}
	}
}
