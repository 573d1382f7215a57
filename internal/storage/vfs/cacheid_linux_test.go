package vfs

import (
	"path"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A directory's cache id outlives the process that wrote there, and changes with each failed sync in it.
func TestCacheIDChangesWithAFailedSync(t *testing.T) {
	d, dir, other := NewDisk(), t.TempDir(), t.TempDir()
	defer d.Close()
	next := NewDisk()
	defer next.Close()
	id, otherID := d.CacheID(dir), d.CacheID(other)
	if id == "" {
		t.Skip("this kernel or file system has no cache id")
	}
	f := kit.Must(d.Create(path.Join(dir, "f"), 0))(t)
	kit.Check(t, f.Sync())
	kit.Check(t, f.Close())
	if got := next.CacheID(dir); got != id || id == otherID {
		t.Fatalf("%q, after a good sync %q, of another directory %q", id, got, otherID)
	}
	table := kit.Must(d.Pebble().Create(path.Join(dir, "table"), ""))(t)
	kit.Check(t, table.Close())
	for _, sync := range []func() error{f.Sync, f.Sync, table.Sync} {
		if sync() == nil {
			t.Fatal("a closed file was synced")
		}
		was := id
		if id = next.CacheID(dir); id == was || next.CacheID(other) != otherID {
			t.Fatalf("%q, after a failed sync %q", was, id)
		}
	}
}
