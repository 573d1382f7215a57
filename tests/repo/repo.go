// Package repo gives tests the files of the repository, which lie outside their own module.
package repo

import (
	"io/fs"
	"os"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Root is the root of the repository, as seen from the directory of a package of this module.
const Root = "../.."

// Watch makes go test run the package's tests again after any file of the repository has changed. Without it, go test would
// repeat a cached result, because it watches only the files of the test's own module.
func Watch(t testing.TB) {
	t.Helper()
	kit.Check(t, touchAll())
}

// touchAll visits each file by a path that begins inside this module. The go command goes by that beginning.
var touchAll = sync.OnceValue(func() error {
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	root := os.DirFS(dir + string(os.PathSeparator) + Root) // filepath.Join would remove the beginning
	return fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && name == ".git" {
			_, _ = fs.Lstat(root, ".git/logs/HEAD") // it grows with each commit, and may be missing
			return fs.SkipDir
		}
		_, err = fs.Lstat(root, name)
		return err
	})
})
