package vfs

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A rename or a removal outlasts a scanner that has the file open for a moment. Go's os.Open keeps both from succeeding.
func TestDiskOutlastsAScanner(t *testing.T) {
	d, name := NewDisk(), filepath.Join(t.TempDir(), "file")
	defer d.Close()
	for _, change := range []func() error{
		func() error { return d.Rename(name, name+"2") },
		func() error { return d.Remove(name) },
		func() error { return d.Pebble().Rename(name, name+"3") },
		func() error { return d.Pebble().Remove(name) },
	} {
		kit.Check(t, os.WriteFile(name, nil, 0o666))
		scanner := kit.Must(os.Open(name))(t)
		synctest.Test(t, func(t *testing.T) {
			if change() == nil {
				t.Fatal("the scanner is not in the way")
			}
			time.AfterFunc(time.Second, func() { scanner.Close() })
			kit.Check(t, change())
		})
	}
}
