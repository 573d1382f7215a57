package vfs

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Files beyond the mapping budget work unmapped, and Close returns a file's mappings to the budget.
func TestDiskMapBudget(t *testing.T) {
	d := testDisk(t)
	if d.maxMaps < 1 || d.maxMaps > mapsPerDisk {
		t.Fatalf("budget %d", d.maxMaps)
	}
	d.maxMaps = 3
	maps := func(n int) {
		t.Helper()
		if u := UsageOf(d); u != (Usage{Maps: n, MaxMaps: 3}) {
			t.Fatalf("%d mappings of %d, want %d of 3", u.Maps, u.MaxMaps, n)
		}
	}
	use := func(f *diskFile, isMapped bool) {
		t.Helper()
		kit.Check(t, f.Reserve(1<<20))
		kit.Must(f.WriteAt([]byte("content"), 1000))(t)
		var buf []byte
		if w := kit.Must(f.Window(1000, 7, &buf))(t); string(w) != "content" {
			t.Fatalf("window %q", w)
		}
		kit.Check(t, f.Sync())
		kit.Eq(t, "the window is mapped", buf == nil, isMapped)
	}
	files := []*diskFile{mapped(t, d, 1<<20)}
	for range 9 {
		files = append(files, newDiskFile(t, d, 1<<20))
	}
	for i, f := range files {
		use(f, i < 3)
	}
	maps(3)
	kit.Check(t, files[0].Close())
	maps(2)
	use(newDiskFile(t, d, 1<<20), true)
	maps(3)
	kit.Check(t, files[3].Close())
	maps(3)
}

// If the kernel refuses a mapping, the file falls back to pread, and no mapping is counted (F12).
func TestDiskMapRefused(t *testing.T) {
	d := testDisk(t)
	f := newDiskFile(t, d, 0)
	kit.Check(t, f.Reserve(1<<20))
	if d.mapFile(f, 1<<60) != nil || d.addresses.used.Load() != 0 {
		t.Fatalf("%d bytes are counted as mapped", d.addresses.used.Load())
	}
	kit.Must(f.WriteAt([]byte("content"), 1000))(t)
	if got := string(window(t, f, 1000, 7)); got != "content" {
		t.Fatalf("content %q", got)
	}
	if u := UsageOf(d); u.Maps != 0 || f.reader.Load() != nil {
		t.Fatalf("%d mappings", u.Maps)
	}
}

// The mapping budget is a quarter of the kernel's limit, read when the file system is created. The test leaves the
// machine's limit alone and shows one thread a different file (F12).
func TestDiskMapBudgetFollowsTheKernel(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	if os.Getuid() != 0 {
		t.Skip("mounting takes root")
	}
	const limit = "/proc/sys/vm/max_map_count"
	fake := filepath.Join(t.TempDir(), "limit")
	errs := make(chan error)
	go func() { // the thread ends with the goroutine
		defer close(errs)
		runtime.LockOSThread()
		if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
			errs <- err
			return
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			errs <- err
			return
		}
		for text, want := range map[string]int{
			"2000\n": 500, "65530\n": mapsPerDisk, "3\n": 0, "": mapsPerDisk, "much\n": mapsPerDisk,
		} {
			err := os.WriteFile(fake, []byte(text), 0o644)
			if err == nil {
				err = unix.Mount(fake, limit, "", unix.MS_BIND, "")
			}
			if err != nil {
				errs <- err
				return
			}
			d := NewDisk()
			if got := UsageOf(d).MaxMaps; got != want {
				t.Errorf("limit %q: budget %d, want %d", text, got, want)
			}
			if err := errors.Join(d.Close(), unix.Unmount(limit, 0)); err != nil {
				t.Error(err)
			}
		}
	}()
	for err := range errs {
		t.Skipf("no namespace of its own: %v", err)
	}
}

// A mapping is sized by the file, not by its limit. A window of an outgrown mapping stays valid, and its faults are
// still caught. Close returns all of them to the budgets (B1, F12).
func TestDiskMappingsGrowWithTheFile(t *testing.T) {
	d := testDisk(t)
	f := mapped(t, d, 1<<30)
	var windows [][]byte
	for size := int64(minMapSize); size <= 8*minMapSize; size *= 2 {
		kit.Check(t, f.Reserve(size))
		kit.Must(f.WriteAt([]byte("end"), size-3))(t)
		var buf []byte
		windows = append(windows, kit.Must(f.Window(size-3, 3, &buf))(t))
		if n := d.addresses.used.Load(); buf != nil || n > 5*size {
			t.Fatalf("size %d: %d bytes mapped, window copied: %t", size, n, buf != nil)
		}
	}
	for _, w := range windows {
		kit.Eq(t, "window", string(w), "end")
	}
	kit.Check(t, os.Truncate(f.name, 0))
	err := func() (err error) {
		defer Catch(Arm(), f, &err)
		t.Log(windows[0][0])
		return nil
	}()
	wantFault(t, err, f.name, minMapSize-3)
	kit.Check(t, f.Close())
	kit.Eq(t, "mappings and their bytes", []int64{d.maps.used.Load(), d.addresses.used.Load()}, []int64{0, 0})
}

// Disks of one process share the mapping budget, and the first leaves some for the next (F12).
func TestDisksShareTheMapBudget(t *testing.T) {
	var got []int
	for range 3 {
		d := testDisk(t)
		d.maxMaps = 12
		for range 13 {
			f := mapped(t, d, 1<<20)
			kit.Check(t, f.Reserve(1))
			window(t, f, 0, 1)
		}
		got = append(got, UsageOf(d).Maps)
	}
	kit.Eq(t, "mappings", got, []int{12, 3, 1})
}
