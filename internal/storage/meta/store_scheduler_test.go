package meta

import (
	"errors"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A read error during Open, with compactions pending, returns an error. No compaction panics on one of pebble's
// goroutines, and no goroutine leaks (F4).
func TestFailingReadsWhileOpening(t *testing.T) {
	defer func(size uint64) { maxMemTable = size }(maxMemTable)
	maxMemTable = 64 << 10
	sim := vfs.NewSim(12)
	for range 6 { // each run leaves a table
		s := open(t, sim)
		w := newWorkload(s)
		for range 20 {
			kit.Check(t, w.step())
		}
		kit.Check(t, s.Close())
	}
	disk := sim.Crash()
	failed := 0
	for at := int64(1); ; at++ {
		sim := disk.Crash()
		var reads atomic.Int64 // compactions read too
		sim.Inject(func(op vfs.Op) error {
			if op.Kind != vfs.OpRead || !strings.HasPrefix(op.Name, "meta/") {
				return nil
			}
			if reads.Add(1) == at {
				return syscall.EIO
			}
			return nil
		})
		s, err := Open(Options{FS: sim, Dir: dir})
		sim.Inject(nil) // compactions may go on reading
		if err == nil {
			closeErr := s.Close() // first, because a compaction's read may still be on its way into the rule
			if reads.Load() < at {
				kit.Check(t, closeErr)
				break
			}
			continue
		}
		failed++
		if !errors.Is(err, kafka.ErrMetaFailed) && !errors.Is(err, kafka.ErrCorrupt) {
			t.Fatal(err)
		}
	}
	if failed == 0 {
		t.Fatal("no reading failed")
	}
	t.Logf("%d of the readings fail Open", failed)
}

// A store that is restarted many times, cleanly or not, is still compacted. Otherwise its tables pile up until Close
// hangs (F1).
func TestManyRestarts(t *testing.T) {
	kit.Slow(t)
	for _, orderly := range []bool{true, false} {
		sim := vfs.NewSim(15)
		most := 0
		for run := range 150 {
			s := open(t, sim)
			kit.Check(t, s.SetName("n", ProducerIdentity{int64(run), 1}))
			tables := func() int { return int(pebbleOf(s).Metrics().Levels[0].TablesCount) }
			for i := 0; i < 100_000 && tables() > 20; i++ { // stay open long enough for a compaction
				runtime.Gosched()
			}
			most = max(most, tables())
			next := sim
			if !orderly {
				next = sim.Crash()
			}
			kit.Check(t, s.Close())
			sim = next
		}
		if most > 40 {
			t.Errorf("closed in order %v: %d tables of level 0", orderly, most)
		}
	}
}
