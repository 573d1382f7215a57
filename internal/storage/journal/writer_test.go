package journal

import (
	"errors"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A sync of a file covers what was written before it began. Bytes that were staged meanwhile stay in the journal,
// however often its files would take turns, and past Close. (J1, J3)
func TestSyncFreesOnlyWhatItCovers(t *testing.T) {
	r, sim := newSimRig(t, 1<<10)
	f, busy := r.newFile("a-0"), r.newFile("a-1")
	r.write(f, "before ")
	f.synced = int64(len(f.data))
	r.write(f, "meanwhile")
	f.Synced(f.synced)
	kit.Eq(t, "it holds the journal", f.NeedsJournal(), true)

	for range 100 {
		if group := busy.stage("some bytes of another file"); group != nil {
			kit.Check(t, group.Wait(t.Context()))
		}
		busy.sync()
	}
	r.Close()
	kit.Eq(t, "after a power cut", string(f.restoredFrom(t, contentsOf(t, sim.Cut(vfs.Cut{})))), "before meanwhile")
}

// Bytes that their file has synced before they are staged hold nothing, or the journal would never be free. (J10)
func TestSyncedBytesHoldNothing(t *testing.T) {
	r, _ := newSimRig(t, 0)
	f := r.newFile("a-0")
	f.Synced(4)
	r.write(f, "text")
	kit.Eq(t, "it holds the journal", f.NeedsJournal(), false)
}

// Staged fails if the journal's copy is damaged or unreadable: a part of it would leave a hole in the file. (J6)
func TestStagedReportsALostCopy(t *testing.T) {
	r, sim := newSimRig(t, 0)
	f := r.newFile("a-0")
	r.write(f, "text")
	sim.Inject(vfs.Failing(vfs.OpRead, "", syscall.EIO))
	_, err := f.Staged(f.target)
	kit.Eq(t, "unreadable", errors.Is(err, syscall.EIO), true)
	sim.Inject(nil)
	kit.Check(t, sim.FlipBit(r.dir.Join(datadir.JournalFiles[0]), headerSize+1))
	_, err = f.Staged(f.target)
	kit.Eq(t, "damaged", errors.Is(err, kafka.ErrCorrupt), true)
}
