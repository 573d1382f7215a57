package vfs

import (
	"bufio"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Another process's lock is reported with its PID, and is released when that process is killed.
func TestDiskLockAcrossProcesses(t *testing.T) {
	name := filepath.Join(t.TempDir(), "LOCK")
	child := exec.Command(os.Args[0])
	child.Env = append(os.Environ(), lockChild+"="+name)
	in := kit.Must(child.StdinPipe())(t)
	out := kit.Must(child.StdoutPipe())(t)
	kit.Check(t, child.Start())
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "locked\n" {
		t.Fatalf("the child says %q", line)
	}
	d := testDisk(t)
	_, err := d.Lock(name)
	var locked *LockedError
	if !errors.As(err, &locked) || locked.PID != child.Process.Pid {
		t.Fatalf("error %v, want the process %d", err, child.Process.Pid)
	}
	if held, pid, err := d.Locked(name); !held || pid != child.Process.Pid || err != nil {
		t.Fatalf("held %v by %d (%v), want the process %d", held, pid, err, child.Process.Pid)
	}
	kit.Check(t, child.Process.Kill())
	_ = child.Wait()
	_ = in.Close()
	if held, _, err := d.Locked(name); held || err != nil {
		t.Fatalf("held %v by a process that is dead (%v)", held, err)
	}
	l := kit.Must(d.Lock(name))(t)
	kit.Check(t, l.Close())
}

// Locked works where nothing can be written: on a read-only mount, and on a disk that is full (F5, F6).
func TestDiskLockedWritesNothing(t *testing.T) {
	d := testDisk(t)
	rw := mount(t, "tmpfs", "size=64k")
	ro := t.TempDir()
	kit.Check(t, unix.Mount(rw, ro, "", unix.MS_BIND, ""))
	t.Cleanup(func() { kit.Check(t, unix.Unmount(ro, unix.MNT_DETACH)) })
	kit.Check(t, unix.Mount("", ro, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""))
	kit.Check(t, kit.Must(d.Lock(filepath.Join(rw, "LOCK")))(t).Close())

	full := kit.Must(d.Create(filepath.Join(rw, "full"), 0))(t)
	defer full.Close()
	_, err := full.WriteAt(make([]byte, 1<<20), 0)
	kit.Is(t, err, ErrNoSpace)
	_, err = d.Lock(filepath.Join(ro, "LOCK"))
	kit.Is(t, err, syscall.EROFS)
	want := func(held bool) {
		t.Helper()
		for _, dir := range []string{rw, ro} {
			if got, _, err := d.Locked(filepath.Join(dir, "LOCK")); got != held || err != nil {
				t.Fatalf("%s: held %v (%v), want %v", dir, got, err, held)
			}
			if got, _, err := d.Locked(filepath.Join(dir, "MISSING")); got || err != nil {
				t.Fatalf("%s: held %v (%v), and there is no file", dir, got, err)
			}
		}
	}
	want(false)
	l := kit.Must(d.Lock(filepath.Join(rw, "LOCK")))(t)
	want(true)
	kit.Check(t, l.Close())
	want(false)
}

// Lock fails when another program keeps a shared lock, but outlasts a call of Locked that stalls (F6).
func TestDiskLockRefusedByASharedLock(t *testing.T) {
	d := testDisk(t)
	name := filepath.Join(t.TempDir(), "LOCK")
	kit.Check(t, kit.Must(d.Lock(name))(t).Close())
	f := kit.Must(os.Open(name))(t)
	if ok, err := flock(f, false); !ok || err != nil {
		t.Fatal(ok, err)
	}
	synctest.Test(t, func(t *testing.T) {
		_, err := d.Lock(name)
		var locked *LockedError
		if !errors.As(err, &locked) || locked.PID != 0 {
			t.Fatalf("error %v, want one that names no holder", err)
		}
		time.AfterFunc(time.Second, func() { f.Close() })
		kit.Check(t, kit.Must(d.Lock(name))(t).Close())
	})
}

// A forked child shares the lock file until it calls exec. That must not keep the lock held (F6).
func TestDiskLockIsGivenBackAtOnce(t *testing.T) {
	d := testDisk(t)
	name := filepath.Join(t.TempDir(), "LOCK")
	l := kit.Must(d.Lock(name))(t)
	child := kit.Must(unix.Dup(int(l.(diskLock).f.Fd())))(t)
	defer unix.Close(child)
	kit.Check(t, l.Close())
	if held, _, err := d.Locked(name); held || err != nil {
		t.Fatalf("held %v after Close (%v)", held, err)
	}
	kit.Check(t, kit.Must(d.Lock(name))(t).Close())
}

// The lock must be on the file that currently has the name: a lock on an unlinked file excludes no other process.
func TestDiskLockOfARemovedFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "LOCK")
	f := kit.Must(os.Create(name))(t)
	defer f.Close()
	kit.Check(t, os.Remove(name))
	if ok, err := lockFile(f, name); ok || err != nil {
		t.Fatalf("a removed file was locked: %v, %v", ok, err)
	}
	put(t, testDisk(t), name, "")
	g := kit.Must(os.Open(name))(t)
	defer g.Close()
	if ok, err := lockFile(f, name); ok || err != nil {
		t.Fatalf("a file that was replaced was locked: %v, %v", ok, err)
	}
	l := kit.Must(testDisk(t).Lock(name))(t)
	kit.Check(t, l.Close())
	kit.Must(io.ReadAll(g))(t)
}

// The lock of a directory outlasts its file, and does not meet a script's flock of that directory (F6).
func TestDiskLockOutlastsItsFile(t *testing.T) {
	d, dir := testDisk(t), t.TempDir()
	name := filepath.Join(dir, DirLock)
	script := kit.Must(os.Open(dir))(t)
	defer script.Close()
	kit.Eq(t, "the script has its lock", kit.Must(flock(script, true))(t), true)
	first := kit.Must(d.Lock(name))(t)

	for range 2 { // a refused Lock leaves a new file
		kit.Check(t, os.Remove(name))
		if held, _, err := d.Locked(name); !held || err != nil {
			t.Fatalf("held %v (%v) without its file", held, err)
		}
		_, err := d.Lock(name)
		if _, isRefused := errors.AsType[*LockedError](err); !isRefused {
			t.Fatalf("the second Lock returns %v", err)
		}
		kit.Contains(t, err.Error(), "stop the other process")
	}
	kit.Check(t, first.Close())
	kit.Check(t, kit.Must(d.Lock(name))(t).Close())
}
