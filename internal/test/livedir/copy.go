// Package livedir copies a data directory while an engine has it open.
package livedir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Copy copies a directory that an engine has open. On Windows it leaves out the files that no one may open: the
// store's lock, and those that are removed once they are closed.
func Copy(to, from string) error {
	for tries := 1; ; tries++ {
		// The store removes obsolete files in the background, so one may go between the listing and its copy.
		err := copyOnce(to, from)
		if !errors.Is(err, fs.ErrNotExist) || tries == 10 {
			return err
		}
		if err := os.RemoveAll(to); err != nil {
			return err
		}
	}
}

func copyOnce(to, from string) error {
	return fs.WalkDir(os.DirFS(from), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(to, name), 0o755)
		}
		data, err := os.ReadFile(filepath.Join(from, name))
		if err == nil {
			return os.WriteFile(filepath.Join(to, name), data, 0o644)
		}
		if runtime.GOOS == "windows" && (d.Name() == "LOCK" || vfs.IsRemoved(name)) {
			return nil
		}
		return err
	})
}
