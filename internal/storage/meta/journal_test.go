package meta

import (
	"errors"
	"log/slog"
	"strings"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// journalledStore is a store as an engine has it on its second run, when the log has pebble's usual form.
type journalledStore struct {
	*Store
	t       *testing.T
	sim     *vfs.Sim
	journal *journal.Journal
}

func newJournalledStore(t *testing.T) *journalledStore {
	sim := vfs.NewSim(1)
	sim.SetFree(1 << 30) // a disk without a limit gets no ballast
	options := journal.Options{Logger: slog.New(slog.DiscardHandler), Filling: func() {}}
	options.Dir.FS, options.Dir.Path = sim, "/"
	kit.Must(options.Dir.EnsureRunnel())(t)
	kit.Check(t, sim.Mkdir(dir))
	kit.Check(t, sim.SyncDir("/"))
	kit.Check(t, open(t, sim).Close())

	j := journal.New(options, false)
	s := kit.Must(Open(Options{FS: sim, Dir: dir, Ballast: "/BALLAST", Journal: j, CacheID: sim.CacheID(dir)}))(t)
	t.Cleanup(func() {
		_ = s.Close() // it reports an injected failure
		j.Close()
	})
	_, _, err := s.MarkOpen()
	kit.Check(t, err)
	return &journalledStore{s, t, sim, j}
}

// commitAfter commits a key with a condition, and so through the journal.
func (s *journalledStore) commitAfter(key string, condition error) error {
	b := s.NewBatch()
	b.set(nameKey(key), nil)
	b.After(func() error { return condition })
	return b.Commit(true)
}

// failSyncs makes the syncs of the files fail whose names contain part.
func (s *journalledStore) failSyncs(part string) {
	s.sim.Inject(vfs.Failing(vfs.OpSync, part, syscall.EIO))
}

func has(t *testing.T, s *Store, key string) bool {
	return kit.Must(s.get(nameKey(key), func([]byte) error { return nil }))(t)
}

// hasAfterCut reports whether a key survives a power cut, with the journal written back.
func (s *journalledStore) hasAfterCut(key string, keep float64) bool {
	t, image := s.t, s.sim.Cut(vfs.Cut{Keep: keep})
	var options journal.Options
	options.Dir.FS, options.Dir.Path = image, "/"
	if id := kit.Must(options.Dir.Journal())(t); id != 0 {
		contents := kit.Must(journal.Settle(options.Dir, id))(t)
		for _, target := range contents.Targets() {
			_ = contents.WriteBack(target, dir+"/"+LogName(target.Number)) // pebble may have removed the file
		}
	}
	restarted := open(t, image)
	defer restarted.Close()
	return has(t, restarted, key)
}

// A batch whose records cannot be made durable fails the store, and never reaches the disk: not with its failed round
// of the journal either. What that had acknowledged before stays. (J2, J6)
func TestFailedConditionLosesOnlyItsBatch(t *testing.T) {
	s := newJournalledStore(t)
	kit.Check(t, s.commitAfter("acknowledged", nil))
	s.failSyncs("JOURNAL")
	err := s.commitAfter("refused", syscall.EIO)
	kit.Eq(t, "the commit fails", errors.Is(err, kafka.ErrMetaFailed), true)
	s.sim.Inject(nil)
	kit.Check(t, s.Recover(s.Err()))
	kit.Eq(t, "keys", []bool{has(t, s.Store, "acknowledged"), has(t, s.Store, "refused")}, []bool{true, false})
	kit.Eq(t, "keys after a power cut", []bool{s.hasAfterCut("acknowledged", 1), s.hasAfterCut("refused", 1)}, []bool{true, false})
}

// A failed sync of the store's own file frees nothing in the journal. Recover writes that back, also on a full disk. (J6)
func TestFailedOwnSyncKeepsJournalledCommits(t *testing.T) {
	s := newJournalledStore(t)
	kit.Check(t, s.commitAfter("acknowledged", nil))
	s.failSyncs(".log")
	kit.Eq(t, "the sync fails", s.SyncOwnFile() != nil, true)
	kit.Eq(t, "it relies on the journal", s.Journalled(), true)

	s.sim.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpRemove && strings.Contains(op.Name, "BALLAST") {
			s.sim.Inject(nil)
		} else if op.Kind == vfs.OpWrite {
			return vfs.ErrNoSpace
		}
		return nil
	})
	kit.Check(t, s.Recover(s.Err()))
	kit.Eq(t, "the key", has(t, s.Store, "acknowledged"), true)
	kit.Eq(t, "it still relies on the journal", s.Journalled(), false)
	kit.Eq(t, "the key after a power cut", s.hasAfterCut("acknowledged", 0), true)
}

// Pebble closes a full log before it has flushed its writes. That log is synced before the journal lets go of it. (J3)
func TestClosedLogIsSynced(t *testing.T) {
	s := newJournalledStore(t)
	kit.Check(t, s.commitAfter("acknowledged", nil))
	s.sim.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".sst") {
			return syscall.EIO
		}
		return nil
	})
	_ = s.current.db.Flush() // the guard hides the failure
	s.sim.Inject(nil)
	kit.Eq(t, "it relies on the journal", s.Journalled(), false)
	kit.Check(t, s.journal.Renew(func() error { return nil }))
	kit.Eq(t, "the key after a power cut", s.hasAfterCut("acknowledged", 0), true)
}
