package broker

import (
	"errors"
	"log/slog"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// newForm is the partition of a key that stands for a page of a job table.
var newForm = meta.PartitionID{Topic: meta.TopicID{1}}

func writeNewForm(t *testing.T, b *Broker) {
	t.Helper()
	kit.Eq(t, "RaiseFormat", b.meta.RaiseFormat(), true)
	kit.Check(t, b.meta.SetRecoveryPoint(newForm, 1, true))
}

func hasNewForm(t *testing.T, b *Broker) bool {
	return kit.Must(b.meta.Partition(newForm))(t).RecoveryPoint == 1
}

func formatOf(t *testing.T, sim *vfs.Sim, dir string) string {
	line, _, _ := strings.Cut(kit.Must(datadir.ReadText(sim, path.Join(dir, datadir.FileRunnel)))(t), "\n")
	return line
}

func openReadOnlyAt(t *testing.T, sim *vfs.Sim, dir string) *Broker {
	return kit.Must(Open(Options{FS: sim, Dir: dir, ReadOnly: true, Logger: slog.New(slog.DiscardHandler)}))(t)
}

// beginJournal commits a batch that depends on records, for which the store uses the journal.
func beginJournal(t *testing.T, b *Broker) {
	keys := b.meta.NewBatch()
	keys.MarkUnclean()
	keys.After(func() error { return nil })
	kit.Check(t, keys.Commit(true))
	kit.Eq(t, "RUNNEL names a journal", kit.Must(b.o.dataDir().Journal())(t) != 0, true)
}

// A power cut at any point leaves a directory that opens, and has no new form under an old number (F18).
func TestCutAtEveryOperationOfTheRise(t *testing.T) {
	for _, before := range []string{"closed", "crashed", "has a journal"} {
		sim := vfs.NewSim(1)
		b := open(t, sim)
		beginJournal(t, b)
		if before != "has a journal" {
			crashed := sim.Crash()
			kit.Check(t, b.Close())
			if before == "crashed" {
				sim = crashed
			}
			b = open(t, sim)
		}
		kit.Eq(t, "raised by Open", formatOf(t, sim, root) == "runnel 3", false)
		all := images(sim, func(step func()) {
			writeNewForm(t, b)
			step()
			kit.Check(t, b.Close())
		})
		kit.Eq(t, "format after Close", formatOf(t, sim.Cut(vfs.Cut{}), root), "runnel 3")

		for _, im := range all {
			isRaised := formatOf(t, im.sim, root) == "runnel 3"
			b := open(t, im.sim)
			if has := hasNewForm(t, b); (has && !isRaised) || (im.done > 0 && !has) || b.meta.HasRaisedFormat() != isRaised {
				t.Fatalf("%s, after %v: new form %t, format 3 %t, the store knows it %t",
					before, im.op, has, isRaised, b.meta.HasRaisedFormat())
			}
			writeNewForm(t, b)
			kit.Check(t, b.Close())
		}
	}
}

// A process may die when the new RUNNEL is visible and not yet durable. The next one must not rely on it as it is (F18).
func TestKillDuringTheRise(t *testing.T) {
	sim := vfs.NewSim(1)
	b := open(t, sim)
	var killed []*vfs.Sim
	sim.OnOp(func(vfs.Op) { killed = append(killed, sim.Crash()) })
	b.meta.RaiseFormat()
	sim.OnOp(nil)
	kit.Check(t, b.Close())

	for _, image := range killed {
		b := open(t, image)
		kit.Eq(t, "RaiseFormat", b.meta.RaiseFormat(), true)
		kit.Eq(t, "format after a power cut", formatOf(t, image.Cut(vfs.Cut{}), root), "runnel 3")
		kit.Check(t, b.Close())
	}
}

func TestRiseOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		b := open(t, sim)
		defer b.Close()
		sim.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite && path.Base(op.Name) == datadir.FileRunnelNew {
				return vfs.ErrNoSpace
			}
			return nil
		})
		kit.Eq(t, "RaiseFormat", b.meta.RaiseFormat(), false)
		kit.Eq(t, "format", formatOf(t, sim, root), "runnel 1")
		sim.Inject(nil)
		time.Sleep(time.Minute)
		writeNewForm(t, b)
		kit.Eq(t, "format", formatOf(t, sim, root), "runnel 3")
	})
}

// The journal and the rise both replace RUNNEL, and neither undoes the other.
func TestRiseWhileTheJournalBegins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		var next atomic.Pointer[func()]
		disk := hookedFS{sim, func(name string) {
			if path.Base(name) != datadir.FileRunnelNew {
				return
			}
			if call := next.Swap(nil); call != nil {
				(*call)()
			}
		}}
		b := kit.Must(Open(Options{FS: disk, Dir: root, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Hour}))(t)
		defer b.Close()
		var rise sync.WaitGroup
		next.Store(new(func() { // the journal has read the old text
			rise.Go(func() { b.meta.RaiseFormat() })
			synctest.Wait()
		}))
		beginJournal(t, b)
		rise.Wait()
		kit.Eq(t, "format", formatOf(t, sim, root), "runnel 3")
		kit.Eq(t, "RUNNEL still names the journal", kit.Must(b.o.dataDir().Journal())(t) != 0, true)
	})
}

func TestReadOnlyKeepsTheFormat(t *testing.T) {
	sim := vfs.NewSim(1)
	for _, isRaised := range []bool{false, true} {
		b := open(t, sim)
		if isRaised {
			writeNewForm(t, b)
		}
		kit.Check(t, b.Close())
		ops := sim.Ops()
		b = openReadOnlyAt(t, sim, root)
		kit.Eq(t, "RaiseFormat", b.meta.RaiseFormat(), isRaised)
		kit.Check(t, b.Close())
		kit.Eq(t, "operations", sim.Ops(), ops)
	}
}

// A backup has the new number even if it has read RUNNEL before the rise, or updates an older backup. So has its restore (F18).
func TestBackupAndTheRise(t *testing.T) {
	for _, c := range []struct{ isUpdate, risesBefore bool }{{false, false}, {true, false}, {true, true}} {
		sim := vfs.NewSim(1)
		b := open(t, sim)
		if c.isUpdate {
			kit.Must(b.Backups.Backup(t.Context(), backup.Options{Dir: "/backup"}))(t)
			kit.Eq(t, "format of the older backup", formatOf(t, sim, "/backup"), "runnel 1")
		}
		rise := sync.OnceFunc(func() { writeNewForm(t, b) })
		if c.risesBefore {
			rise()
		}
		rising := hookedFS{sim, func(string) { rise() }}
		for range 2 {
			kit.Must(b.Backups.Backup(t.Context(), backup.Options{FS: rising, Dir: "/backup"}))(t)
			kit.Eq(t, "format of the backup", formatOf(t, sim, "/backup"), "runnel 3")
		}

		source := openReadOnlyAt(t, sim, "/backup")
		kit.Eq(t, "the backup has the new form", hasNewForm(t, source), true)
		kit.Must(source.Backups.Backup(t.Context(), backup.Options{Dir: "/restored", Restore: true}))(t)
		kit.Eq(t, "format of the restore", formatOf(t, sim, "/restored"), "runnel 3")
		kit.Check(t, errors.Join(source.Close(), b.Close()))
	}
}

// hookedFS calls a function before it creates a directory or removes a name.
type hookedFS struct {
	vfs.FS
	before func(name string)
}

func (h hookedFS) Mkdir(name string) error {
	h.before(name)
	return h.FS.Mkdir(name)
}

func (h hookedFS) Remove(name string) error {
	h.before(name)
	return h.FS.Remove(name)
}
