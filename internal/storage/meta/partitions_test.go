package meta

import (
	"fmt"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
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
		kit.Check(t, err)
		if epoch != 0 {
			t.Fatalf("%s has epoch %d: this test needs a clean shutdown before it", run, epoch)
		}
		kit.Check(t, s.MarkDirty(p, epoch, 0))
		after := open(t, sim.Cut(vfs.Cut{}))
		dirty := kit.Must(after.DirtyPartitions())(t)
		if !slices.Contains(dirty, p) {
			t.Errorf("A9: in %s a power cut after MarkDirty leaves the partition marked clean", run)
		}
		kit.Check(t, after.Close())
		kit.Check(t, s.MarkClean(map[PartitionID]int64{p: 1}, true))
		kit.Check(t, s.Close())
	}
}

// The stored state of a partition reads back as it was written.
func TestPartitionState(t *testing.T) {
	s := open(t, vfs.NewSim(4))
	defer s.Close()
	p := id(1, 7)
	st := kit.Must(s.Partition(p))(t)
	if st != (Partition{}) {
		t.Fatalf("%+v", st)
	}
	kit.Check(t, s.MarkDirty(p, 3, 100))
	kit.Check(t, s.MarkDirty(p, 3, 200)) // a later run with the same epoch keeps its start
	kit.Check(t, s.MarkDirty(p, 5, 300))
	kit.Check(t, s.MarkDirty(id(1, 8), 0, 0))
	kit.Check(t, s.SetRecoveryPoint(p, 42, false))
	st = kit.Must(s.Partition(p))(t)
	if st != (Partition{Dirty: true, RecoveryPoint: 42}) {
		t.Fatalf("%+v", st)
	}
	es := kit.Must(s.Epochs(p))(t)
	if fmt.Sprint(es) != "[{3 100} {5 300}]" {
		t.Fatalf("epochs %v", es)
	}
	kit.Check(t, s.MarkClean(map[PartitionID]int64{p: 50}, true))
	st = kit.Must(s.Partition(p))(t)
	if st != (Partition{RecoveryPoint: 50}) {
		t.Fatalf("%+v", st)
	}
	dirty := kit.Must(s.DirtyPartitions())(t)
	if fmt.Sprint(dirty) != fmt.Sprint([]PartitionID{id(1, 8)}) {
		t.Fatalf("dirty %v", dirty)
	}
}
