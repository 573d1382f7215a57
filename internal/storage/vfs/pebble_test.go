package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The pebble adaptor provides the file operations that pebble needs, on both Memory and Sim.
func TestPebbleAdaptor(t *testing.T) {
	for name, v := range map[string]FS{"memory": NewMemory(), "sim": NewSim(1)} {
		t.Run(name, func(t *testing.T) { testPebbleAdaptor(t, v) })
	}
}

func testPebbleAdaptor(t *testing.T, v FS) {
	p := v.Pebble()
	kit.Check(t, p.MkdirAll("/a/b/c", 0o755))
	kit.Check(t, p.MkdirAll("/a/b/c", 0o755))
	f := kit.Must(p.Create("/a/b/f", pebblevfs.WriteCategoryUnspecified))(t)
	kit.Must(f.Write([]byte("hello ")))(t)
	kit.Must(f.Write([]byte("world")))(t)
	kit.Check(t, f.Preallocate(0, 1<<20))
	kit.Check(t, f.Sync())
	if st := kit.Must(f.Stat())(t); st.Size() != 11 || st.Name() != "f" || st.IsDir() {
		t.Fatalf("stat %v", st)
	}
	kit.Check(t, f.Close())
	if st := kit.Must(p.Stat("/a/b/f"))(t); !st.ModTime().Equal(kit.Must(v.Stat("/a/b/f"))(t).ModTime) ||
		st.Size() != 11 {
		t.Fatalf("stat %v", st)
	}
	kit.Check(t, p.Link("/a/b/f", "/a/b/g"))
	kit.Is(t, p.Link("/a/b/f", "/a/b/g"), fs.ErrExist)
	kit.Is(t, p.Link("/a/b/missing", "/a/b/h"), fs.ErrNotExist)
	if p.Link("/a/b", "/a/d") == nil {
		t.Fatal("a directory has two names")
	}
	kit.Check(t, p.Remove("/a/b/f"))
	r := kit.Must(p.Open("/a/b/g", pebblevfs.SequentialReadsOption))(t)
	buf := make([]byte, 8)
	for _, want := range []string{"hello wo", "rld"} {
		if n := kit.Must(r.Read(buf))(t); string(buf[:n]) != want {
			t.Fatalf("read %q, want %q", buf[:n], want)
		}
	}
	kit.Check(t, r.Sync()) // pebble does that to files it reads
	kit.Check(t, r.Close())
	w := kit.Must(p.ReuseForWrite("/a/b/g", "/a/b/h", pebblevfs.WriteCategoryUnspecified))(t)
	kit.Must(w.Write([]byte("J")))(t)
	kit.Check(t, w.Close())
	if got := get(t, v, "/a/b/h"); got != "Jello world" {
		t.Fatalf("re-used file %q", got)
	}
	w = kit.Must(p.OpenReadWrite("/a/b/h", pebblevfs.WriteCategoryUnspecified))(t)
	kit.Must(w.WriteAt([]byte("W"), 6))(t)
	kit.Check(t, w.Close())
	if got := get(t, v, "/a/b/h"); got != "Jello World" {
		t.Fatalf("opened for writing and written it holds %q", got)
	}
	f = kit.Must(p.Create("/a/b/h", pebblevfs.WriteCategoryUnspecified))(t)
	kit.Check(t, f.Close())
	if got := get(t, v, "/a/b/h"); got != "" {
		t.Fatalf("created anew it holds %q", got)
	}
	d := kit.Must(p.OpenDir("/a/b"))(t)
	kit.Check(t, d.Sync())
	if st := kit.Must(d.Stat())(t); !st.IsDir() || st.Name() != "b" {
		t.Fatalf("stat of the directory %v", st)
	}
	_, err := d.Read(buf)
	kit.Is(t, err, syscall.EISDIR)
	kit.Check(t, d.Close())
	l := kit.Must(p.Lock("/a/LOCK"))(t)
	if _, err := v.Lock("/a/LOCK"); !errors.As(err, new(*LockedError)) {
		t.Fatalf("the lock is not the same: %v", err)
	}
	kit.Check(t, l.Close())
	if s, ok := v.(*Sim); ok {
		s.SetFree(10)
		f = kit.Must(p.Create("/a/full", pebblevfs.WriteCategoryUnspecified))(t)
		_, err := f.Write(make([]byte, 11))
		kit.Is(t, err, syscall.ENOSPC) // what pebble's OnDiskFull looks for
		kit.Check(t, f.Close())
	}
	kit.Check(t, p.RemoveAll("/a"))
	kit.Check(t, p.RemoveAll("/a"))
	if got := render(t, v); got != "" {
		t.Fatalf("left over:\n%s", got)
	}
}

// copyInto copies the files of one directory by plain Create and WriteAt.
func copyInto(t *testing.T, to FS, toDir string, from FS, fromDir string) {
	t.Helper()
	for _, i := range kit.Must(from.List(fromDir))(t) {
		if !i.Dir {
			put(t, to, path.Join(toDir, i.Name), get(t, from, path.Join(fromDir, i.Name)))
		}
	}
}

// A pebble store can be opened in memory from a read-only view, with all its keys. Later writes stay in memory (F5).
func TestPebbleOpensInMemoryWhatWasCopied(t *testing.T) {
	disk := NewDisk()
	t.Cleanup(func() { kit.Check(t, disk.Close()) })
	for name, from := range map[string]struct {
		fs  FS
		dir string
	}{"disk": {disk, filepath.ToSlash(t.TempDir())}, "sim": {NewSim(1), "/meta"}, "memory": {NewMemory(), "/meta"}} {
		t.Run(name, func(t *testing.T) {
			const keys = 300
			fill := func(db *pebble.DB, what string, from, to int) {
				for i := from; i < to; i++ {
					kit.Check(t, db.Set(fmt.Appendf(nil, "k%d", i), fmt.Appendf(nil, "%s%d", what, i), pebble.Sync))
					if i%100 == 50 {
						kit.Check(t, db.Flush()) // so that there are tables, and a log with more
					}
				}
			}
			want := func(db *pebble.DB, what string, from, to int) {
				t.Helper()
				for i := from; i < to; i++ {
					v, c, err := db.Get(fmt.Appendf(nil, "k%d", i))
					if err != nil || string(v) != fmt.Sprintf("%s%d", what, i) {
						t.Fatalf("key %d: %q, %v", i, v, err)
					}
					kit.Check(t, c.Close())
				}
			}
			db := openPebbleIn(t, from.fs, from.dir)
			fill(db, "old", 0, keys)
			kit.Check(t, db.Close())

			mem := NewMemory()
			kit.Check(t, mem.Mkdir("/copy"))
			copyInto(t, mem, "/copy", ReadOnly(from.fs), from.dir)
			for range 2 { // and open what was opened
				db = openPebbleIn(t, mem, "/copy")
				want(db, "old", 0, keys)
				fill(db, "new", keys, 2*keys)
				want(db, "new", keys, 2*keys)
				kit.Check(t, db.Close())
			}
			db = openPebbleIn(t, from.fs, from.dir)
			want(db, "old", 0, keys)
			if _, _, err := db.Get(fmt.Appendf(nil, "k%d", keys)); !errors.Is(err, pebble.ErrNotFound) {
				t.Fatalf("the original has changed: %v", err)
			}
			kit.Check(t, db.Close())
		})
	}
}
