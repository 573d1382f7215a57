package cache

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Wherever its manifest ends, a cache either counts as damaged or keeps later changes above the earlier ones.
func TestManifestThatHasLostItsEnd(t *testing.T) {
	// If pebble has just compacted in the background, each shorter manifest names a deleted table, and half of the test is idle.
	for range 10 {
		if cutManifestEverywhere(t) > 0 {
			return
		}
	}
	t.Error("no cache has opened")
}

// cutManifestEverywhere makes a cache, checks it with each shorter manifest, and returns how many of those have opened.
func cutManifestEverywhere(t *testing.T) (opened int) {
	before := vfs.NewSim(1)
	for _, value := range []string{"first", "second", "third"} { // each Open begins a manifest with the tables so far
		c := openOn(t, before)
		setAll(t, c, 0, 1, []byte(value))
		c.Close()
	}
	manifest := "/cache/" + kit.Must(atomicfs.ReadMarker(before.Pebble(), "/cache", "manifest"))(t)

	for size := range kit.Must(before.Stat(manifest))(t).Size {
		disk := before.Crash()
		f := kit.Must(disk.Open(manifest, 0))(t)
		kit.Check(t, errors.Join(f.Truncate(size), f.Close()))
		c, err := Open(disk, "/cache", 0)
		if err != nil {
			kit.Is(t, err, ErrDamaged)
			_, err = Open(disk, "/cache", 0) // a follower tries twice
			kit.Is(t, err, ErrDamaged)
			continue
		}
		opened++
		setAll(t, c, 0, 1, []byte("new"))
		kit.Check(t, c.Purge())
		kit.Eq(t, fmt.Sprint("the value with ", size, " bytes"), string(kit.Must(c.Get(keyOf(0)))(t)), "new")
		c.Close()
	}
	return opened
}
