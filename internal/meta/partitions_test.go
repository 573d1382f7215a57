package meta

import (
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// A9: a partition that is about to be appended to is known to be dirty whenever the process or the power ends, in every
// life: in the first one, with a new leader epoch, and in one that follows a clean stop and goes on with the known
// epoch. Of a log that is taken for clean, records that are only in the page cache count as durable: an offset behind
// them can be committed, and lead the log after a power cut.
func TestDirtyMarkSurvivesAPowerCut(t *testing.T) {
	sim := vfs.NewSim(1)
	p := id(1, 0)
	for _, life := range []string{"the first life", "a life after a clean stop"} {
		s := open(t, sim)
		_, epoch, err := s.MarkOpen()
		testkit.Check(t, err)
		if epoch != 0 {
			t.Fatalf("%s has epoch %d: this test needs a clean stop before it", life, epoch)
		}
		testkit.Check(t, s.MarkDirty(p, epoch, 0))
		after := open(t, sim.Cut(vfs.Cut{}))
		dirty, err := after.DirtyPartitions()
		testkit.Check(t, err)
		if !slices.Contains(dirty, p) {
			t.Errorf("A9: in %s a power cut behind MarkDirty leaves the partition marked clean", life)
		}
		testkit.Check(t, after.Close())
		testkit.Check(t, s.MarkClean(map[PartitionID]int64{p: 1}, true))
		testkit.Check(t, s.Close())
	}
}
