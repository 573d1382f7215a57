//go:build unix

package ops

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// socketDirs returns a directory with a short path and one with a long path, and sets TMPDIR to a third.
func socketDirs(t *testing.T) (short, long string) {
	base := kit.Must(os.MkdirTemp("/tmp", "ops"))(t) // t.TempDir may be too long
	t.Cleanup(func() { os.RemoveAll(base) })
	short, long = filepath.Join(base, "s"), filepath.Join(base, strings.Repeat("l", 120))
	t.Setenv("TMPDIR", filepath.Join(base, "tmp"))
	for _, dir := range []string{short, long, os.TempDir()} {
		kit.Check(t, os.Mkdir(dir, 0o777))
	}
	return short, long
}

func canDial(dir string) bool {
	c, err := dialSocket(dir)
	return err == nil && c.Close() == nil
}

// The socket is private whatever the umask, replaces one left by a kill, and leaves nothing behind.
func TestSocketLifeCycle(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	short, long := socketDirs(t)
	for dir, want := range map[string][]string{
		short: {"Srw-------"},
		long:  {"-rw-------", "drwx------", "Srw-------"},
	} {
		modes := func() (found []string) {
			for _, root := range []string{dir, os.TempDir()} {
				kit.Check(t, filepath.Walk(root, func(name string, info fs.FileInfo, err error) error {
					if name != root && info.Name() != linkData {
						found = append(found, info.Mode().String())
					}
					return err
				}))
			}
			return found
		}
		killed := kit.Must(Listen(dir))(t)
		kit.Check(t, killed.(*listener).Listener.Close())
		kit.Check(t, os.Mkdir(filepath.Join(dir, dirStaging), 0o700))

		l := kit.Must(Listen(dir))(t)
		kit.Eq(t, "dial", canDial(dir), true)
		kit.Eq(t, "files", modes(), want)
		kit.Check(t, l.Close())
		kit.Eq(t, "files after Close", modes(), nil)
	}
}

// A copy of a directory neither reaches nor removes the socket of the original.
func TestSocketOfCopy(t *testing.T) {
	copied, original := socketDirs(t)
	defer kit.Must(Listen(original))(t).Close()
	kit.Check(t, os.CopyFS(copied, os.DirFS(original)))
	kit.Eq(t, "dial the copy", canDial(copied), false)
	kit.Check(t, kit.Must(Listen(copied))(t).Close())
	kit.Eq(t, "dial the original", canDial(original), true)
}

// A long TMPDIR, or a longer path to the same directory, does not keep the command out.
func TestSocketLongPaths(t *testing.T) {
	short, long := socketDirs(t)
	t.Setenv("TMPDIR", long)
	defer kit.Must(Listen(long))(t).Close()
	kit.Eq(t, "long TMPDIR", canDial(long), true)
	defer kit.Must(Listen(short))(t).Close()
	kit.Check(t, os.Symlink(short, long+"2"))
	kit.Eq(t, "longer path", canDial(long+"2"), runtime.GOOS == "linux")
}

// Root may read another user's directory, but must not leave its own files there.
func TestRootDoesNotWriteForOthers(t *testing.T) {
	kit.LongOnly(t, "needs root")
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	kit.Check(t, os.WriteFile(filepath.Join(dir, "RUNNEL"), nil, 0o600))
	kit.Check(t, os.Chown(filepath.Join(dir, "RUNNEL"), 1234, 1234))
	kit.Check(t, CheckDir(dir, ReadAll))
	kit.Eq(t, "refused", CheckDir(dir, Write) != nil, true)

	empty := t.TempDir()
	kit.Check(t, os.Chown(empty, 1234, 1234))
	_, err := Restore(t.Context(), dir, BackupRequest{To: Text(empty)}, new(noteList))
	kit.Eq(t, "restore refused", err != nil && strings.Contains(err.Error(), "sudo"), true)
}
