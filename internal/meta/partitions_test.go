package meta

import (
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// The dirty mark survives a crash or power cut, both with a new leader epoch and when a clean restart reuses one. In a
// log mistaken for clean, records in the page cache would count as durable. An offset after them could then be
// committed, and be past the log end after a power cut (A9).
func TestDirtyMarkSurvivesAPowerCut(t *testing.T) {
	sim := vfs.NewSim(1)
	p := id(1, 0)
	for _, run := range []string{"the first run", "a run after a clean shutdown"} {
		s := open(t, sim)
		_, epoch, err := s.MarkOpen()
		testkit.Check(t, err)
		if epoch != 0 {
			t.Fatalf("%s has epoch %d: this test needs a clean shutdown before it", run, epoch)
		}
		testkit.Check(t, s.MarkDirty(p, epoch, 0))
		after := open(t, sim.Cut(vfs.Cut{}))
		dirty, err := after.DirtyPartitions()
		testkit.Check(t, err)
		if !slices.Contains(dirty, p) {
			t.Errorf("A9: in %s a power cut after MarkDirty leaves the partition marked clean", run)
		}
		testkit.Check(t, after.Close())
		testkit.Check(t, s.MarkClean(map[PartitionID]int64{p: 1}, true))
		testkit.Check(t, s.Close())
	}
}
