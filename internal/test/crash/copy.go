package crash

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"

	"github.com/runnelmq/runnel/internal/vfs"
)

// CopyLiveDir copies a directory that an engine has open. On Windows it leaves out the files that no one may open: the
// store's lock, and those that are removed once they are closed.
func CopyLiveDir(to, from string) error {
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
