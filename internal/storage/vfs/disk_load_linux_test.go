package vfs

import (
	"bytes"
	"encoding/binary"
	"os"
	"testing"
	"testing/synctest"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// numberedFile returns a synced file whose bytes are in content.
func numberedFile(t *testing.T, d *disk, size int) (f *diskFile, content []byte) {
	for i := range size {
		content = append(content, byte(i>>pageShift+i))
	}
	f = mapped(t, d, 64<<20)
	kit.Check(t, f.Reserve(int64(size)+1<<20))
	kit.Must(f.WriteAt(content, 0))(t)
	kit.Check(t, f.Sync())
	return f, content
}

// isInPageTable reports whether all pages of b can be touched without a fault.
func isInPageTable(t *testing.T, b []byte) bool {
	pagemap := kit.Must(os.Open("/proc/self/pagemap"))(t)
	defer pagemap.Close()
	page := uintptr(os.Getpagesize())
	for at := addrOf(b) / page; at*page < addrOf(b)+uintptr(len(b)); at++ {
		var entry [8]byte
		kit.Must(pagemap.ReadAt(entry[:], int64(at)*8))(t)
		if binary.NativeEndian.Uint64(entry[:])>>63 == 0 {
			return false
		}
	}
	return true
}

func addrOf(b []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(b))) }

// No window faults: in order or not, of a growing file, after DropCache, and after the kernel has evicted what was unused for a second.
func TestWindowsAreLoaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, d := kit.Rand(t), testDisk(t)
		f, content := numberedFile(t, d, 3<<20+100)
		off := 0
		for range 2000 {
			switch r.IntN(40) {
			case 0:
				kit.Check(t, f.DropCache(0))
			case 1:
				kit.Advance(sweepInterval)
				if m := f.reader.Load(); m != nil {
					kit.Check(t, dropPages(m.data))
				}
			case 2, 3:
				more := bytes.Repeat([]byte{1}, 1+r.IntN(9000))
				kit.Must(f.WriteAt(more, int64(len(content))))(t)
				off, content = len(content), append(content, more...)
			case 4, 5, 6:
				off = r.IntN(len(content))
			}
			off %= len(content)
			n := min(1+r.IntN(1<<r.IntN(20)), len(content)-off)
			var buf []byte
			w := kit.Must(f.Window(int64(off), n, &buf))(t)
			if d.cannotPopulate.Load() {
				t.Skip("this kernel cannot populate")
			}
			if buf != nil || !isInPageTable(t, w) || !bytes.Equal(w, content[off:off+n]) {
				t.Fatalf("the window of %d bytes at %d is a copy, would fault, or is wrong", n, off)
			}
			off += n
		}
	})
}

// A reader in order makes about one system call for each chunk, and none for what has just been read.
func TestLoadsAreFew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const chunks = 16
		d, loads := testDisk(t), 0
		d.populate = func([]byte) error { loads++; return nil }
		f, _ := numberedFile(t, d, chunks*chunkBytes)
		for range 2 {
			for off := int64(0); off < chunks*chunkBytes; off += 1024 {
				window(t, f, off, 1024)
			}
		}
		kit.Eq(t, "loads", loads, chunks+1)
	})
}

// Without the system call, old bytes are read into a buffer first. What has just been written or read comes from the mapping.
func TestWindowsWhereLoadingIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := testDisk(t)
		d.populate = func([]byte) error { return unsupportedIfRefused(unix.EPERM) }
		f, content := numberedFile(t, d, 1<<20)
		kit.Must(f.WriteAt([]byte("unsynced"), 1<<20))(t)
		content = append(content, "unsynced"...)
		isCopy := func(off int) bool {
			var buf []byte
			kit.Eq(t, "window", kit.Must(f.Window(int64(off), 8, &buf))(t), content[off:off+8])
			return buf != nil
		}
		kit.Eq(t, "old bytes are copied", isCopy(70_000), true)
		kit.Eq(t, "the same again are copied", isCopy(70_000), false)
		kit.Eq(t, "new bytes are copied", isCopy(1<<20), false)
		kit.Advance(sweepInterval)
		kit.Eq(t, "the old bytes are copied after a while", isCopy(70_000), true)
	})
}

// A page that cannot be loaded gives an error, and does not end the loading of others.
func TestWindowOfATruncatedFile(t *testing.T) {
	d := testDisk(t)
	f, _ := numberedFile(t, d, 1<<20)
	window(t, f, 0, 8)
	couldNot := d.cannotPopulate.Load()
	kit.Check(t, os.Truncate(f.name, chunkBytes))
	if w, err := f.Window(2*chunkBytes, 8, new([]byte)); err == nil {
		t.Fatalf("a window of %d bytes that are gone", len(w))
	}
	kit.Eq(t, "loading has been given up", d.cannotPopulate.Load(), couldNot)
}
