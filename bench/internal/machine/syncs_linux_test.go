package machine

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// Each sync counts once, also that of a thread that started after the counting. Run it with bench/on-ext4.
func TestSyncs(t *testing.T) {
	dir := t.TempDir()
	if syncCounters() == nil || !strings.HasPrefix(host.Describe(dir).FileSystem, "ext") {
		t.Skip("needs root, tracefs and ext4")
	}
	f := kit.Must(os.Create(filepath.Join(dir, "file")))(t)
	defer f.Close()
	const threads = 20
	before := Syncs()
	var syncing sync.WaitGroup
	for range threads {
		syncing.Go(func() {
			runtime.LockOSThread() // the thread ends with the goroutine, so that new ones start
			if err := Datasync(f); err != nil {
				t.Error(err)
			}
		})
	}
	syncing.Wait()
	kit.Eq(t, "syncs", Syncs()-before, threads)
}
