package journal

import (
	"errors"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func textOf(t *testing.T, fsys vfs.FS, name string) string {
	file := kit.Must(fsys.OpenRead(name))(t)
	defer file.Close()
	data := make([]byte, file.Size())
	kit.Check(t, readFull(file, data, 0))
	return string(data)
}

// WriteBack makes a file durable whether its cached bytes are missing, unsynced, or only look written after a failed
// sync. It reports each failure of its own. (J1, J4)
func TestWriteBackMakesTheFileDurable(t *testing.T) {
	const name, text = "/d/segment", "text"
	for _, state := range []string{"missing", "unsynced", "failed"} {
		r, sim := newSimRig(t, 0)
		f := r.newFile("a-0")
		r.write(f, text)
		kit.Check(t, datadir.CreateSynced(sim, name, make([]byte, len(text))))
		kit.Check(t, sim.SyncDir(r.dir.Path))
		segment := kit.Must(sim.Open(name, 0))(t)
		if state == "unsynced" || state == "failed" {
			kit.Must(segment.WriteAt([]byte(text), 0))(t)
		}
		if state == "failed" {
			sim.Inject(vfs.Failing(vfs.OpSync, "", syscall.EIO))
			kit.Eq(t, "the sync fails", segment.Sync() != nil, true)
			sim.Inject(nil)
		}
		kit.Check(t, segment.Close())

		kit.Eq(t, state+": it is in the file", contentsOf(t, sim.Crash()).IsIn(f.target, name), state == "unsynced")
		for _, kind := range []vfs.OpKind{vfs.OpSync, vfs.OpWrite, vfs.OpRead} {
			image := sim.Crash()
			contents := contentsOf(t, image)
			image.Inject(vfs.Failing(kind, "", syscall.EIO))
			kit.Eq(t, state+": failed "+kind.String(), errors.Is(contents.WriteBack(f.target, name), syscall.EIO), true)
		}

		kit.Check(t, contentsOf(t, sim).WriteBack(f.target, name))
		kit.Eq(t, state+": after a power cut", textOf(t, sim.Cut(vfs.Cut{}), name), text)
	}
}

// A write-back that comes long after Open refuses a journal that has been damaged since, and tries again later. (J7)
func TestWriteBackChecksTheJournalAgain(t *testing.T) {
	r, sim := newSimRig(t, 0)
	f := r.newFile("a-0")
	r.write(f, "first")
	r.write(f, " last")
	kit.Check(t, datadir.CreateSynced(sim, "/d/segment", nil))
	contents := contentsOf(t, sim)
	for _, damaged := range []bool{true, false} {
		kit.Check(t, sim.FlipBit(r.dir.Join(datadir.JournalFiles[0]), headerSize+1))
		kit.Eq(t, "the write-back fails", contents.WriteBack(f.target, "/d/segment") != nil, damaged)
	}
	kit.Eq(t, "the file", textOf(t, sim, "/d/segment"), "first last")
}
