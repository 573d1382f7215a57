package vfs

import (
	"bytes"
	"io"
	"io/fs"
	"math/rand/v2"
	"path"
	"runtime"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// All file systems pass the same conformance tests.
func TestConformance(t *testing.T) {
	t.Run("disk", func(t *testing.T) { testFS(t, NewDisk(), NameOf(t.TempDir())) })
	t.Run("disk unmapped", func(t *testing.T) {
		d := newDisk()
		d.maxMaps = 0
		testFS(t, d, NameOf(t.TempDir()))
	})
	t.Run("memory", func(t *testing.T) { testFS(t, NewMemory(), "/") })
	t.Run("sim", func(t *testing.T) { testFS(t, NewSim(1), "/") })
	t.Run("sim with Windows' rules", func(t *testing.T) { testFS(t, NewSim(1).UseWindowsRules(), "/") })
	t.Run("sim write-back", func(t *testing.T) {
		s := NewSim(1)
		s.SetWriteBack(0.5)
		testFS(t, s, "/")
	})
}

func testFS(t *testing.T, v FS, dir string) {
	t.Cleanup(func() { kit.Check(t, v.Close()) })
	for _, c := range []struct {
		name string
		test func(t *testing.T, v FS, dir string)
	}{
		{"names", testNames},
		{"rename", testRename},
		{"remove", testRemove},
		{"read and write", testReadWrite},
		{"reserve and truncate", testReserveTruncate},
		{"model", testModel},
		{"late mapping", testLateMapping},
		{"read only", testReadOnly},
		{"closed", testClosed},
		{"modification time", testModTime},
		{"lock", testLock},
		{"locked", testLocked},
		{"read-only view", testReadOnlyView},
		{"free", testFree},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := path.Join(dir, c.name)
			kit.Check(t, v.Mkdir(dir))
			c.test(t, v, dir)
		})
	}
}

// put creates a file with the given content.
func put(t testing.TB, v FS, name, content string) {
	t.Helper()
	f := kit.Must(v.Create(name, 1<<20))(t)
	kit.Must(f.WriteAt([]byte(content), 0))(t)
	kit.Check(t, f.Close())
}

// get returns the content of a file.
func get(t testing.TB, v FS, name string) string {
	t.Helper()
	f := kit.Must(v.OpenRead(name))(t)
	defer f.Close()
	return string(window(t, f, 0, int(f.Size())))
}

// window returns a copy of what Window shows, after comparing it with ReadAt.
func window(t testing.TB, f File, off int64, n int) []byte {
	t.Helper()
	var buf []byte
	w := bytes.Clone(kit.Must(f.Window(off, n, &buf))(t))
	r := make([]byte, n)
	kit.Must(f.ReadAt(r, off))(t)
	if !bytes.Equal(w, r) {
		t.Fatalf("Window and ReadAt differ in %d bytes at %d of %s", n, off, f.Name())
	}
	return w
}

func testNames(t *testing.T, v FS, dir string) {
	for _, n := range []string{"b", "c", "a"} {
		put(t, v, path.Join(dir, n), n+"!")
	}
	kit.Check(t, v.Mkdir(path.Join(dir, "b0")))
	want := []Info{{Name: "a", Size: 2}, {Name: "b", Size: 2}, {Name: "b0", Dir: true}, {Name: "c", Size: 2}}
	infos := kit.Must(v.List(dir))(t)
	if !slices.EqualFunc(infos, want, func(got, want Info) bool {
		want.ModTime, want.ID = got.ModTime, got.ID
		return got == want && got.ModTime.IsZero() == got.Dir
	}) {
		t.Fatalf("list %v, want %v, and times for the files", infos, want)
	}
	ids := map[uint64]bool{}
	for _, want := range infos {
		got := kit.Must(v.Stat(path.Join(dir, want.Name)))(t)
		if (got.ID == 0) != got.Dir || ids[got.ID] {
			t.Fatalf("%v has a wrong id, or that of another file", got)
		}
		ids[got.ID] = got.ID != 0
		want.ID = got.ID
		if got != want {
			t.Fatalf("stat %v, list %v", got, want)
		}
	}
	kit.Check(t, v.SyncDir(dir))

	missing := path.Join(dir, "missing")
	nested := path.Join(missing, "x")
	_, err := v.Create(path.Join(dir, "a"), 0)
	kit.Is(t, err, fs.ErrExist)
	kit.Is(t, v.Mkdir(path.Join(dir, "a")), fs.ErrExist)
	kit.Is(t, v.Mkdir(path.Join(dir, "b0")), fs.ErrExist)
	_, err = v.Create(nested, 0)
	kit.Is(t, err, fs.ErrNotExist)
	kit.Is(t, v.Mkdir(nested), fs.ErrNotExist)
	_, err = v.Open(missing, 0)
	kit.Is(t, err, fs.ErrNotExist)
	_, err = v.OpenRead(missing)
	kit.Is(t, err, fs.ErrNotExist)
	_, err = v.Stat(missing)
	kit.Is(t, err, fs.ErrNotExist)
	_, err = v.List(missing)
	kit.Is(t, err, fs.ErrNotExist)
	kit.Is(t, v.SyncDir(missing), fs.ErrNotExist)
	kit.Is(t, v.Remove(missing), fs.ErrNotExist)
	kit.Is(t, v.Rename(missing, path.Join(dir, "d")), fs.ErrNotExist)
	_, err = v.Lock(nested)
	kit.Is(t, err, fs.ErrNotExist)
	for _, open := range []func() (File, error){
		func() (File, error) { return v.OpenRead(path.Join(dir, "b0")) },
		func() (File, error) { return v.Open(path.Join(dir, "b0"), 0) },
	} {
		if _, err := open(); err == nil {
			t.Fatal("a directory was opened as a file")
		}
	}
}

func testRename(t *testing.T, v FS, dir string) {
	a, b, sub := path.Join(dir, "a"), path.Join(dir, "b"), path.Join(dir, "sub")
	put(t, v, a, "new")
	put(t, v, b, "old")
	f := kit.Must(v.OpenRead(b))(t)
	if HasWindowsRules(v) {
		kit.Check(t, RemoveOpen(v, b, dir))
	}
	kit.Check(t, v.Rename(a, b))
	if got := get(t, v, b); got != "new" {
		t.Fatalf("after the rename the file holds %q", got)
	}
	if got := string(window(t, f, 0, 3)); got != "old" {
		t.Fatalf("the file that was replaced holds %q for its reader", got)
	}
	kit.Check(t, f.Close())
	kit.Check(t, v.Mkdir(sub))
	kit.Check(t, v.Rename(b, path.Join(sub, "c")))
	kit.Check(t, v.Rename(sub, path.Join(dir, "moved")))
	if got := get(t, v, path.Join(dir, "moved", "c")); got != "new" {
		t.Fatalf("the file in the renamed directory holds %q", got)
	}
	kit.Check(t, v.Mkdir(sub))
	put(t, v, a, "a")
	refusal := fs.ErrExist
	if runtime.GOOS == "windows" && IsDisk(v) {
		refusal = fs.ErrPermission // Windows has no error of its own for a directory in the way
	}
	kit.Is(t, v.Rename(a, sub), refusal)
	if err := v.Rename(sub, path.Join(sub, "self")); err == nil {
		t.Fatal("a directory was moved into itself")
	}
	kit.Check(t, v.Rename(a, a))
}

func testRemove(t *testing.T, v FS, dir string) {
	a, sub := path.Join(dir, "a"), path.Join(dir, "sub")
	put(t, v, a, "content")
	f := kit.Must(v.Open(a, 1<<20))(t)
	kit.Check(t, RemoveOpen(v, a, dir))
	kit.Is(t, RemoveOpen(v, a, dir), fs.ErrNotExist)
	put(t, v, a, "another")
	if got := string(window(t, f, 0, 7)); got != "content" {
		t.Fatalf("the removed file holds %q", got)
	}
	kit.Must(f.WriteAt([]byte("C"), 0))(t)
	if got := string(window(t, f, 0, 7)); got != "Content" {
		t.Fatalf("the removed file holds %q", got)
	}
	kit.Check(t, f.Close())
	if got := get(t, v, a); got != "another" {
		t.Fatalf("the new file holds %q", got)
	}
	kit.Check(t, v.Mkdir(sub))
	put(t, v, path.Join(sub, "x"), "")
	if err := v.Remove(sub); err == nil {
		t.Fatal("a directory that is not empty was removed")
	}
	kit.Check(t, v.Remove(path.Join(sub, "x")))
	kit.Check(t, v.Remove(sub))
}

func testReadWrite(t *testing.T, v FS, dir string) {
	f := kit.Must(v.Create(path.Join(dir, "f"), 1<<20))(t)
	defer f.Close()
	p := make([]byte, 100)
	if n, err := f.ReadAt(p, 0); n != 0 || err != io.EOF {
		t.Fatalf("reading an empty file: %d, %v", n, err)
	}
	kit.Must(f.WriteAt([]byte("0123456789"), 0))(t)
	if n, err := f.ReadAt(p, 8); n != 2 || err != io.EOF || string(p[:n]) != "89" {
		t.Fatalf("reading past the end: %d, %v", n, err)
	}
	var buf []byte
	for _, r := range []struct{ off, n int }{{0, 11}, {11, 0}, {8, 3}, {-1, 1}, {0, -1}, {20, 1}} {
		_, err := f.Window(int64(r.off), r.n, &buf)
		kit.Is(t, err, io.ErrUnexpectedEOF)
	}
	if w := kit.Must(f.Window(10, 0, &buf))(t); len(w) != 0 {
		t.Fatal("an empty window is not empty")
	}
	if _, err := f.WriteAt([]byte("x"), -1); err == nil {
		t.Fatal("a write before the beginning succeeded")
	}
	if n, err := f.WriteAt(nil, 5); n != 0 || err != nil {
		t.Fatalf("an empty write: %d, %v", n, err)
	}
	if f.Size() != 10 {
		t.Fatalf("size %d, want 10", f.Size())
	}
	// A hole reads as zeros, and a window is cut to its length.
	kit.Must(f.WriteAt([]byte("end"), 200_000))(t)
	if w := window(t, f, 10, 199_990); len(bytes.Trim(w, "\x00")) != 0 {
		t.Fatal("a hole is not zero")
	}
	w := kit.Must(f.Window(0, 5, &buf))(t)
	if len(w) != 5 || string(w) != "01234" {
		t.Fatalf("window %q", w)
	}
	if f.Name() != path.Join(dir, "f") {
		t.Fatalf("name %q", f.Name())
	}
	kit.Check(t, f.Sync())
	kit.Check(t, f.DropCache(0))
	if got := string(window(t, f, 200_000, 3)); got != "end" {
		t.Fatalf("after DropCache: %q", got)
	}
	if _, ok := f.Fault(1); ok {
		t.Fatal("address 1 is in the file")
	}
}

func testReserveTruncate(t *testing.T, v FS, dir string) {
	f := kit.Must(v.Create(path.Join(dir, "f"), 1<<20))(t)
	defer f.Close()
	kit.Check(t, f.Reserve(100_000))
	if f.Size() != 100_000 {
		t.Fatalf("size %d after Reserve", f.Size())
	}
	kit.Check(t, f.Reserve(50_000))
	if f.Size() != 100_000 {
		t.Fatalf("size %d after a smaller Reserve", f.Size())
	}
	x := bytes.Repeat([]byte("x"), 100_000)
	kit.Must(f.WriteAt(x, 0))(t)
	for _, grow := range []func(int64) error{f.Reserve, f.Truncate, func(n int64) error {
		_, err := f.WriteAt([]byte{0}, n-1)
		return err
	}} {
		kit.Must(f.WriteAt(x, 0))(t)
		kit.Check(t, f.Truncate(5_000))
		if f.Size() != 5_000 {
			t.Fatalf("size %d after Truncate", f.Size())
		}
		kit.Check(t, grow(100_000))
		w := window(t, f, 0, 100_000)
		if !bytes.Equal(w[:5_000], x[:5_000]) || len(bytes.Trim(w[5_000:], "\x00")) != 0 {
			t.Fatal("bytes that were cut off are back")
		}
	}
	if err := f.Truncate(-1); err == nil {
		t.Fatal("a negative size was accepted")
	}
	// The file still works beyond the limit.
	kit.Check(t, f.Reserve(3<<20))
	kit.Must(f.WriteAt(x, 1<<20-50_000))(t)
	kit.Must(f.WriteAt(x, 2<<20))(t)
	for _, off := range []int64{1<<20 - 50_000, 2 << 20} {
		if !bytes.Equal(window(t, f, off, len(x)), x) {
			t.Fatalf("what was written at %d is not there", off)
		}
	}
}

// testModel compares random operations with a slice of bytes.
func testModel(t *testing.T, v FS, dir string) {
	for seed := range uint64(20) {
		r := rand.New(rand.NewPCG(seed, 7))
		limit := []int64{0, 100_000, 300_000}[r.IntN(3)]
		name := path.Join(dir, "f")
		f := kit.Must(v.Create(name, limit))(t)
		var model []byte
		resize := func(n int) {
			if n > len(model) {
				model = append(model, make([]byte, n-len(model))...)
			}
		}
		for i := range 60 {
			n := 1 << r.IntN(17)
			off := r.IntN(1 << (1 + r.IntN(18)))
			switch r.IntN(8) {
			case 0:
				kit.Check(t, f.Reserve(int64(n)))
				resize(n)
			case 1:
				kit.Check(t, f.Truncate(int64(n)))
				resize(n)
				clear(model[n:])
				model = model[:n]
			case 2:
				kit.Check(t, f.Close())
				f = kit.Must(v.Open(name, limit))(t)
			case 3:
				kit.Check(t, f.Sync())
				kit.Check(t, f.DropCache(0))
			default:
				p := bytes.Repeat([]byte{byte(i + 1)}, n)
				if got, err := f.WriteAt(p, int64(off)); got != n || err != nil {
					t.Fatalf("seed %d: write: %d, %v", seed, got, err)
				}
				resize(off + n)
				copy(model[off:], p)
			}
			if f.Size() != int64(len(model)) {
				t.Fatalf("seed %d, operation %d: size %d, want %d", seed, i, f.Size(), len(model))
			}
			off = r.IntN(len(model) + 1)
			n = r.IntN(len(model) - off + 1)
			if !bytes.Equal(window(t, f, int64(off), n), model[off:off+n]) {
				t.Fatalf("seed %d, operation %d: bytes %d+%d differ", seed, i, off, n)
			}
		}
		if got := window(t, f, 0, len(model)); !bytes.Equal(got, model) {
			t.Fatalf("seed %d: content differs", seed)
		}
		kit.Check(t, f.Close())
		kit.Check(t, v.Remove(name))
	}
}

// testLateMapping appends to a reopened file until Disk maps it.
func testLateMapping(t *testing.T, v FS, dir string) {
	name := path.Join(dir, "f")
	put(t, v, name, "head")
	f := kit.Must(v.Open(name, 4<<20))(t)
	defer f.Close()
	kit.Check(t, f.Reserve(2<<20))
	p := make([]byte, 10_000)
	off := int64(4)
	for i := range 100 {
		for j := range p {
			p[j] = byte(i)
		}
		kit.Must(f.WriteAt(p, off))(t)
		off += int64(len(p))
	}
	kit.Must(f.WriteAt([]byte("HEAD"), 0))(t) // before what is mapped
	if got := string(window(t, f, 0, 4)); got != "HEAD" {
		t.Fatalf("head %q", got)
	}
	for i := range 100 {
		if w := window(t, f, 4+int64(i)*10_000, 10_000); w[0] != byte(i) || w[9_999] != byte(i) {
			t.Fatalf("write %d is not there", i)
		}
	}
}

func testReadOnly(t *testing.T, v FS, dir string) {
	name := path.Join(dir, "f")
	put(t, v, name, "content")
	w := kit.Must(v.Open(name, 1<<20))(t)
	defer w.Close()
	r := kit.Must(v.OpenRead(name))(t)
	defer r.Close()
	_, err := r.WriteAt([]byte("x"), 0)
	for _, err := range []error{err, r.Reserve(100), r.Truncate(0), r.Sync()} {
		if err == nil {
			t.Fatal("a file opened for reading was written")
		}
	}
	if got := string(window(t, r, 0, 7)); got != "content" {
		t.Fatalf("content %q", got)
	}
	// It sees the file grow.
	kit.Must(w.WriteAt([]byte(" and more"), 7))(t)
	if got := string(window(t, r, 0, 16)); got != "content and more" {
		t.Fatalf("content %q", got)
	}
	if r.Size() != 16 {
		t.Fatalf("size %d", r.Size())
	}
}

func testClosed(t *testing.T, v FS, dir string) {
	f := kit.Must(v.Create(path.Join(dir, "f"), 1<<20))(t)
	kit.Check(t, f.Reserve(1000))
	kit.Must(f.WriteAt([]byte("x"), 0))(t)
	var buf []byte
	kit.Must(f.Window(0, 1, &buf))(t)
	kit.Check(t, f.Close())
	_, werr := f.WriteAt([]byte("x"), 0)
	_, rerr := f.ReadAt(make([]byte, 1), 0)
	_, werr2 := f.Window(0, 1, &buf)
	for i, err := range []error{werr, rerr, werr2, f.Sync(), f.Truncate(5), f.Reserve(1 << 16), f.Close()} {
		if err == nil {
			t.Fatalf("call %d on a closed file succeeded", i)
		}
	}
}
