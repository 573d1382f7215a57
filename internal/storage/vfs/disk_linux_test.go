package vfs

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// mount mounts a small file system for the test.
func mount(t *testing.T, kind, options string) string {
	t.Helper()
	kit.LongOnly(t, "mounts file systems")
	if os.Getuid() != 0 {
		t.Skip("mounting takes root")
	}
	dir := t.TempDir()
	if err := unix.Mount("none", dir, kind, 0, options); err != nil {
		t.Skipf("cannot mount %s: %v", kind, err)
	}
	t.Cleanup(func() { kit.Check(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

func testDisk(t *testing.T) *disk {
	d := newDisk()
	t.Cleanup(func() { kit.Check(t, d.Close()) })
	return d
}

func newDiskFile(t *testing.T, d *disk, limit int64) *diskFile {
	t.Helper()
	f := kit.Must(d.Create(filepath.Join(t.TempDir(), "f"), limit))(t).(*diskFile)
	t.Cleanup(func() { _ = f.Close() })
	return f
}

// mapped is newDiskFile where the file must be mapped.
func mapped(t *testing.T, d *disk, limit int64) *diskFile {
	t.Helper()
	f := newDiskFile(t, d, limit)
	if !f.kind.mayMap {
		t.Skip("the file system of the temporary directory is not one that is mapped")
	}
	return f
}

// A fault in the mapping of a truncated file becomes an error with that file's name and the position.
func TestDiskFaultBecomesAnError(t *testing.T) {
	d := testDisk(t)
	f := mapped(t, d, 1<<20)
	kit.Check(t, f.Reserve(1<<20))
	kit.Must(f.WriteAt(bytes.Repeat([]byte("x"), 1<<20), 0))(t)
	var buf []byte
	w := kit.Must(f.Window(0, 1<<20, &buf))(t)
	if buf != nil {
		t.Fatal("the window is not mapped")
	}
	kit.Check(t, os.Truncate(f.name, 0))

	touch := func(at int) (b byte, err error) {
		defer Catch(Arm(), f, &err)
		return w[at], nil
	}
	_, err := touch(20_000)
	wantFault(t, err, f.name, 20_000)
	// A fault of one file is not blamed on another.
	func() {
		other := mapped(t, d, 1<<20)
		var err error
		defer func() {
			if recover() == nil || err != nil {
				t.Fatalf("a fault in another file became the error %v", err)
			}
		}()
		defer Catch(Arm(), other, &err)
		t.Log(w[20_000])
	}()
	kit.Check(t, os.Truncate(f.name, 1<<20))
	kit.Must(f.WriteAt([]byte("back"), 8192))(t)
	if b := kit.Must(touch(8192))(t); b != 'b' {
		t.Fatalf("byte %q", b)
	}
}

func wantFault(t *testing.T, err error, name string, off int64) {
	t.Helper()
	kit.Is(t, err, ErrFault)
	var fe *FaultError
	if !errors.As(err, &fe) || fe.File != name || fe.Off != off {
		t.Fatalf("error %v, want a fault at %d of %s", err, off, name)
	}
}

// Catch propagates panics that are not faults in its file, and restores the setting that Arm changed.
func TestCatchLetsOtherPanicsGo(t *testing.T) {
	f := kit.Must(NewMemory().Create("f", 0))(t)
	panicking := func(do func()) (r any, err error) {
		defer func() { r = recover() }()
		func() {
			defer Catch(Arm(), f, &err)
			do()
		}()
		return nil, err
	}
	if r, err := panicking(func() { panic("mine") }); r != "mine" || err != nil {
		t.Fatalf("recovered %v, error %v", r, err)
	}
	var p *int
	if r, err := panicking(func() { *p = 1 }); r == nil || err != nil {
		t.Fatalf("recovered %v, error %v", r, err)
	}
	if Arm() {
		t.Fatal("Catch has not restored what Arm found")
	}
	Catch(false, f, new(error))
}

// Mapped access and pread/pwrite see each other's writes, and windows are read-only.
func TestDiskMappedAndPositionedAgree(t *testing.T) {
	d := testDisk(t)
	f := mapped(t, d, 1<<20)
	kit.Check(t, f.Reserve(1<<20))
	kit.Must(f.WriteAt([]byte("mapped"), 70_000))(t)
	o := kit.Must(os.OpenFile(f.name, os.O_RDWR, 0))(t)
	defer o.Close()
	p := make([]byte, 6)
	kit.Must(o.ReadAt(p, 70_000))(t)
	if string(p) != "mapped" {
		t.Fatalf("pread sees %q", p)
	}
	var buf []byte
	w := kit.Must(f.Window(70_000, 6, &buf))(t)
	kit.Must(o.WriteAt([]byte("pwrite"), 70_000))(t)
	if string(w) != "pwrite" || buf != nil {
		t.Fatalf("the window shows %q", w)
	}
	if _, ok := f.Fault(0); ok || f.reader.Load() == nil {
		t.Fatal("Fault or the reader's mapping is wrong")
	}
	// A write through a window must not damage the log.
	func() {
		var err error
		defer func() { wantFault(t, err, f.name, 70_000) }()
		defer Catch(Arm(), f, &err)
		w[0] = '!'
	}()
}

// A reservation that fails on a full disk leaves the file's size unchanged.
func TestDiskFullLeavesTheOldSize(t *testing.T) {
	t.Run("tmpfs", func(t *testing.T) { testDiskFull(t, mount(t, "tmpfs", "size=8m")) })
	t.Run("ext4", func(t *testing.T) { testDiskFull(t, mountExt4(t)) }) // it keeps what it could allocate
}

// mountExt4 makes and mounts an ext4 of 16 MiB.
func mountExt4(t *testing.T) string {
	t.Helper()
	kit.LongOnly(t, "mounts file systems")
	if os.Getuid() != 0 {
		t.Skip("mounting takes root")
	}
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	put(t, testDisk(t), image, "")
	kit.Check(t, os.Truncate(image, 16<<20))
	for _, command := range [][]string{{"mkfs.ext4", "-q", image}, {"mount", "-o", "loop", image, dir}} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			t.Skipf("%s: %v %s", command[0], err, out)
		}
	}
	t.Cleanup(func() { kit.Check(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

func testDiskFull(t *testing.T, dir string) {
	for _, limit := range []int64{0, 64 << 20} {
		d := testDisk(t)
		f := kit.Must(d.Create(filepath.Join(dir, "f"), limit))(t)
		kit.Check(t, f.Reserve(100_000))
		kit.Must(f.WriteAt(bytes.Repeat([]byte("x"), 100_000), 0))(t)
		kit.Is(t, f.Reserve(64<<20), ErrNoSpace)
		kit.Is(t, f.Reserve(64<<20), syscall.ENOSPC)
		if st := kit.Must(d.Stat(f.Name()))(t); st.Size != 100_000 || f.Size() != 100_000 {
			t.Fatalf("size %d (%d)", st.Size, f.Size())
		}
		if free, total, err := d.Free(dir); err != nil || free < total/4 {
			t.Fatalf("a failed Reserve has left %d of %d free (%v)", free, total, err)
		}
		_, err := f.WriteAt(make([]byte, 32<<20), 100_000)
		kit.Is(t, err, ErrNoSpace)
		kit.Check(t, f.Truncate(100_000))
		kit.Check(t, f.Reserve(200_000))
		if w := window(t, f, 0, 200_000); len(bytes.Trim(w, "\x00")) != 100_000 {
			t.Fatal("content differs")
		}
		kit.Check(t, f.Close())
		kit.Check(t, d.Remove(f.Name()))
	}
}

// Without fallocate and mappings, files still pass the conformance tests.
func TestDiskWithoutFallocate(t *testing.T) {
	dir := mount(t, "ramfs", "")
	d := testDisk(t)
	f := kit.Must(d.Create(filepath.Join(dir, "f"), 1<<20))(t).(*diskFile)
	kit.Check(t, f.Reserve(1000))
	if !f.noReserve || f.kind.mayMap {
		t.Fatal("a file without reservations is mapped")
	}
	kit.Check(t, f.Close())
	testFS(t, d, dir)
}

// Writes, syncs and windows can run concurrently, followed by Close.
func TestDiskConcurrentUse(t *testing.T) {
	d := testDisk(t)
	for range 10 {
		appendAndRead(t, d, filepath.Join(t.TempDir(), "f"))
	}
}

// The limit is the one the process runs under, and never infinite (F11).
func TestDiskMaxOpen(t *testing.T) {
	var old unix.Rlimit
	kit.Check(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &old))
	t.Cleanup(func() { kit.Check(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &old)) })
	d := testDisk(t)
	kit.Check(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 256, Max: old.Max}))
	if n := d.MaxOpen(); n != 256 {
		t.Fatalf("limit %d under one of 256", n)
	}
	name := filepath.Join(t.TempDir(), "f")
	kit.Check(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: old.Max}))
	_, err := d.Create(name, 0)
	kit.Check(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &old))
	wantFull(t, err)
	if n := openLimit(unix.Rlimit{Cur: unix.RLIM_INFINITY}); n != maxOpenCap {
		t.Fatalf("limit %d where there is none", n)
	}
}

// A new file has a new ID, though ext4 gives it the inode number of the one just removed. A rename keeps the ID.
func TestDiskIDIsNotReused(t *testing.T) {
	d, name := testDisk(t), filepath.Join(mountExt4(t), "f")
	seen := map[uint64]bool{}
	for range 20 {
		kit.Check(t, os.WriteFile(name, nil, 0o644))
		id := kit.Must(d.Stat(name))(t).ID
		kit.Eq(t, "an earlier file had the ID", seen[id], false)
		seen[id] = true
		kit.Check(t, errors.Join(os.Truncate(name, 1), d.Rename(name, name+"2")))
		kit.Eq(t, "ID after a change", kit.Must(d.Stat(name+"2"))(t).ID, id)
		kit.Check(t, d.Remove(name+"2"))
	}
}

// DropCache also forgets a page whose folio begins before the offset. (F4)
func TestDropCacheInsideALargeFolio(t *testing.T) {
	const folio, pos = 32 << 10, 40 << 10
	disk := NewDisk()
	defer disk.Close()
	name := t.TempDir() + "/segment"
	written := kit.Must(os.Create(name))(t)
	defer written.Close()
	for range 4 {
		kit.Must(written.Write(make([]byte, folio)))(t)
	}
	kit.Check(t, written.Sync())
	mapped := kit.Must(unix.Mmap(int(written.Fd()), 0, 4*folio, unix.PROT_READ, unix.MAP_SHARED))(t)
	defer unix.Munmap(mapped)
	isCached := func() bool {
		pages := make([]byte, len(mapped)/os.Getpagesize())
		_, _, errno := unix.Syscall(unix.SYS_MINCORE,
			uintptr(unsafe.Pointer(&mapped[0])), uintptr(len(mapped)), uintptr(unsafe.Pointer(&pages[0])))
		kit.Eq(t, "mincore", errno, 0)
		return pages[pos/os.Getpagesize()]&1 != 0
	}

	f := kit.Must(disk.OpenRead(name))(t)
	defer f.Close()
	for range 3 { // the kernel passes over a page that is busy
		kit.Check(t, f.DropCache(pos))
	}
	stayed := isCached()
	kit.Check(t, f.DropCache(0))
	if isCached() {
		t.Skip("this file system drops no pages")
	}
	kit.Eq(t, "the page has stayed", stayed, false)
}

// Like some shared folders, /proc cannot sync a directory.
func TestDiskExplainsAMissingSync(t *testing.T) {
	defer SkipSyncs(SkipSyncs(false))
	d := testDisk(t)
	dir := kit.Must(d.Pebble().OpenDir("/proc"))(t)
	defer dir.Close()
	for _, err := range []error{d.SyncDir("/proc"), dir.Sync()} {
		kit.Says(t, err, unix.EINVAL, "this file system cannot sync")
	}
}
