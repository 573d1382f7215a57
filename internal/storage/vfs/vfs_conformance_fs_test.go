package vfs

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A file's modification time is that of its last change, or the one that was set.
func testModTime(t *testing.T, v FS, dir string) {
	a, b := path.Join(dir, "a"), path.Join(dir, "b")
	modTime := func(name string) time.Time { return kit.Must(v.Stat(name))(t).ModTime }
	put(t, v, a, "content")
	old := time.Unix(1_000_000_000, 0)
	f := kit.Must(v.Open(a, 0))(t)
	defer f.Close()
	for _, c := range []struct {
		name    string
		do      func() error
		changed bool
	}{
		{"write", func() error { _, err := f.WriteAt([]byte("C"), 0); return err }, true},
		{"reserve", func() error { return f.Reserve(100_000) }, true},
		{"truncate", func() error { return f.Truncate(10) }, true},
		{"truncate to the same size", func() error { return f.Truncate(10) }, true},
		{"reserve what is there", func() error { return f.Reserve(5) }, false},
		{"empty write", func() error { _, err := f.WriteAt(nil, 0); return err }, false},
		{"read", func() error { _, err := f.ReadAt(make([]byte, 5), 0); return err }, false},
		{"set no time", func() error { return v.SetModTime(a, time.Time{}) }, false},
		{"sync", f.Sync, false},
	} {
		kit.Check(t, v.SetModTime(a, old))
		if got := modTime(a); !got.Equal(old) {
			t.Fatalf("time %v, set was %v", got, old)
		}
		kit.Check(t, c.do())
		if runtime.GOOS == "windows" && IsDisk(v) {
			continue // it promises the time of a change only once the file is closed
		}
		if got := modTime(a); got.After(old.AddDate(1, 0, 0)) != c.changed || !c.changed && !got.Equal(old) {
			t.Fatalf("%s: time %v, changed must be %v", c.name, got, c.changed)
		}
	}
	kit.Check(t, v.SetModTime(a, old))
	kit.Check(t, v.Rename(a, b))
	if got := kit.Must(v.List(dir))(t); len(got) != 1 || !got[0].ModTime.Equal(old) {
		t.Fatalf("after the rename %v", got)
	}
	kit.Check(t, v.SetModTime(dir, old)) // no effect that can be seen
	kit.Is(t, v.SetModTime(path.Join(dir, "missing"), old), fs.ErrNotExist)
}

func testLock(t *testing.T, v FS, dir string) {
	name := path.Join(dir, "LOCK")
	l := kit.Must(v.Lock(name))(t)
	_, err := v.Lock(name)
	var locked *LockedError
	if !errors.As(err, &locked) || locked.PID != os.Getpid() || locked.Name != name {
		t.Fatalf("error %v (%T)", err, err)
	}
	other := kit.Must(v.Lock(path.Join(dir, "OTHER")))(t)
	kit.Check(t, other.Close())
	kit.Check(t, l.Close())
	kit.Must(v.Stat(name))(t) // never removed
	l = kit.Must(v.Lock(name))(t)
	kit.Check(t, l.Close())
	kit.Check(t, v.Mkdir(path.Join(dir, "d")))
	if _, err := v.Lock(path.Join(dir, "d")); err == nil {
		t.Fatal("a directory was locked")
	}
}

// Locked reports exactly the locks that are held, and never makes a Lock fail (F6).
func testLocked(t *testing.T, v FS, dir string) {
	name := path.Join(dir, "LOCK")
	want := func(held bool) {
		t.Helper()
		got, pid, err := v.Locked(name)
		kit.Check(t, err)
		if got != held || held && pid != os.Getpid() || !held && pid != 0 {
			t.Fatalf("held %v by %d, want %v", got, pid, held)
		}
	}
	want(false)
	if _, err := v.Stat(name); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("asking has made the file (%v)", err)
	}
	for range 2 {
		l := kit.Must(v.Lock(name))(t)
		want(true)
		want(true)
		if _, err := v.Lock(name); !errors.As(err, new(*LockedError)) {
			t.Fatalf("error %v", err)
		}
		want(true)
		kit.Check(t, l.Close())
		want(false)
	}
	kit.Check(t, v.Mkdir(path.Join(dir, "d")))
	if _, _, err := v.Locked(path.Join(dir, "d")); err == nil {
		t.Fatal("a directory may be locked")
	}
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for range 3 {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				if _, _, err := v.Locked(name); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 200 {
		l, err := v.Lock(name)
		if err != nil {
			t.Errorf("a free lock: %v", err)
			break
		}
		kit.Check(t, l.Close())
	}
	close(stop)
	wg.Wait()
}

func testFree(t *testing.T, v FS, dir string) {
	free, total, err := v.Free(dir)
	kit.Check(t, err)
	if free <= 0 || total < free {
		t.Fatalf("free %d of %d", free, total)
	}
	p := v.Pebble()
	pd := p.PathJoin(dir, "pebble")
	kit.Check(t, p.MkdirAll(pd, 0o755))
	kit.Must(p.Stat(pd))(t)
}

// Memory and Sim take modification times from package time, to the nanosecond, and images of a Sim keep them (F8).
func TestModTimeIsThatOfPackageTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewSim(1)
		for _, v := range []FS{NewMemory(), s} {
			f := kit.Must(v.Create("f", 0))(t)
			for i, change := range []func() error{
				func() error { return nil }, // the creation itself
				func() error { _, err := f.WriteAt([]byte("x"), 0); return err },
				func() error { return f.Reserve(1000) },
				func() error { return f.Truncate(10) },
			} {
				if i > 0 {
					time.Sleep(time.Hour + time.Nanosecond)
				}
				kit.Check(t, change())
				now := time.Now()
				time.Sleep(time.Second)
				if got := kit.Must(v.Stat("f"))(t).ModTime; !got.Equal(now) {
					t.Fatalf("change %d: time %v, want %v", i, got, now)
				}
			}
		}
		kit.Check(t, s.SyncDir("/"))
		want := kit.Must(s.Stat("f"))(t).ModTime
		var dump bytes.Buffer
		kit.Check(t, s.Dump(&dump))
		time.Sleep(time.Hour)
		for name, im := range map[string]*Sim{
			"cut": s.Cut(Cut{Keep: 0}), "crash": s.Crash(), "dump": kit.Must(LoadSim(&dump))(t),
		} {
			if got := kit.Must(im.Stat("f"))(t).ModTime; !got.Equal(want) {
				t.Fatalf("%s: time %v, want %v", name, got, want)
			}
		}
	})
}
