package crash

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A file system that is mounted again has another cache id, although boot id, device and mount point are the same.
func TestCacheIDChangesWithTheMount(t *testing.T) {
	for _, fs := range FileSystems() {
		t.Run(fs.Name, func(t *testing.T) {
			m, disk := NewMount(t, "", fs), vfs.NewDisk()
			defer disk.Close()
			before := disk.CacheID(m.Dir)
			if before == "" {
				t.Skip("this kernel has no cache id")
			}
			kit.Check(t, errors.Join(m.Unmount(), m.Mount()))
			if after := disk.CacheID(m.Dir); after == before {
				t.Fatalf("it is still %q", after)
			}
		})
	}
}
