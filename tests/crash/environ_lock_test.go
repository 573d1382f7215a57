package crash

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// While another process holds the directory, Open fails at once with ErrLocked and that process's id. It also fails if
// the file LOCK is emptied, removed or replaced. Killing the holder frees the directory. (F6)
func TestLockOfAnotherProcess(t *testing.T) {
	for _, tc := range []struct {
		name  string
		harm  func(lock string) error
		noPID bool // the process id cannot be known
	}{
		{name: "untouched", harm: func(string) error { return nil }},
		{name: "emptied", harm: func(lock string) error { return os.Truncate(lock, 0) }, noPID: true},
		{name: "removed", harm: os.Remove, noPID: true},
		{name: "replaced", noPID: true, harm: func(lock string) error {
			return errors.Join(os.WriteFile(lock+".new", []byte("1\n"), 0o644), os.Rename(lock+".new", lock))
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if args := childArgs(); args != nil {
				holdDirectory(t, args[0])
				return
			}
			if runtime.GOOS == "windows" && (tc.name == "removed" || tc.name == "replaced") {
				t.Skip("Windows keeps the name of an open file")
			}
			dir := t.TempDir()
			pid, kill := startHolder(t, dir)
			kit.Check(t, tc.harm(filepath.Join(dir, "LOCK")))
			for range 2 {
				eng, err := stream.Open(dir, nil)
				if err == nil {
					t.Errorf("F6: two processes have the directory open")
					eng.Close()
					break
				}
				var facts *vfs.LockedError
				if !errors.Is(err, stream.ErrLocked) || !tc.noPID && !(errors.As(err, &facts) && facts.PID == pid) {
					t.Errorf("F6: process %d holds the directory, and the error is %v", pid, err)
				}
			}
			kill()
			eng := openAt(t, dir, stream.Options{})
			book := newBook()
			book.sender(t, eng, "next", stream.AcksSynced).sendAll(t, part("t", 0), 1)
			if got, err := readFrom(hangContext(t), eng, part("t", 0), 0); err != nil || len(got) != 2 {
				t.Errorf("A1: %d records, %v", len(got), err)
			}
			if err := eng.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}

// holdDirectory is the child: it holds the directory until it is killed, or its parent is gone.
func holdDirectory(t *testing.T, dir string) {
	eng := openAt(t, dir, stream.Options{})
	createTopic(t, eng, "t", stream.TopicConfig{})
	newBook().sender(t, eng, "holder", stream.AcksSynced).sendAll(t, part("t", 0), 1)
	fmt.Printf("\nheld\n")
	io.Copy(io.Discard, os.Stdin)
}

// startHolder returns once the child holds the directory. kill kills the child and waits for it to exit.
func startHolder(t *testing.T, dir string) (pid int, kill func()) {
	t.Helper()
	cmd := childCommand(t, nil, dir)
	stdin := kit.Must(cmd.StdinPipe())(t)
	stdout := kit.Must(cmd.StdoutPipe())(t)
	kit.Check(t, cmd.Start())
	gone := false
	kill = func() {
		if gone {
			return
		}
		gone = true
		cmd.Process.Kill()
		io.Copy(io.Discard, stdout) // for Wait to return
		cmd.Wait()                  // the error only reports the kill
		stdin.Close()
	}
	t.Cleanup(kill)
	said := bufio.NewScanner(stdout)
	for said.Scan() {
		if said.Text() == "held" {
			return cmd.Process.Pid, kill
		}
	}
	t.Fatal("the child does not hold the directory")
	return 0, nil
}

// A second Open in the same process also fails, through any path to the directory and even if LOCK was removed. The
// first engine is unaffected. (F6)
func TestLockInThisProcess(t *testing.T) {
	dir := t.TempDir()
	link := filepath.Join(t.TempDir(), "link")
	err := os.Symlink(dir, link)
	if err == nil {
		_, err = os.Lstat(link) // Wine reports success, and makes no link
	}
	if err != nil {
		t.Skip("a symbolic link could not be made:", err)
	}
	eng := openAt(t, dir, stream.Options{})
	createTopic(t, eng, "t", stream.TopicConfig{})
	book := newBook()
	s := book.sender(t, eng, "first", stream.AcksSynced)
	for i, name := range []string{dir, link, dir + string(filepath.Separator) + ".", dir} {
		if i == 3 {
			if runtime.GOOS == "windows" {
				break // it keeps the name of an open file
			}
			kit.Check(t, os.Remove(filepath.Join(dir, "LOCK")))
		}
		_, err := stream.Open(name, nil)
		var facts *vfs.LockedError
		if !errors.Is(err, stream.ErrLocked) || i < 3 && !(errors.As(err, &facts) && facts.PID == os.Getpid()) {
			t.Errorf("F6: a second engine in %s: %v", name, err)
		}
		s.sendAll(t, part("t", 0), 1)
	}
	book.verify(t, eng, false, part("t", 0))
	if err := eng.Close(); err != nil {
		t.Error(err)
	}
}
