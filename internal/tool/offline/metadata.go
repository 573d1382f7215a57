package offline

import (
	"crypto/rand"
	"errors"
	"maps"
	"path"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// newID returns a random id.
func newID() (id meta.TopicID) {
	_, _ = rand.Read(id[:]) // it never fails
	return id
}

// loadMeta gives the survey a store in memory, with all that can be read of the real one.
func (s *survey) loadMeta() error {
	infos, err := list(s.FS, s.abs(datadir.Meta))
	if err != nil {
		return err
	}
	files := map[string][]byte{}
	for _, entry := range infos {
		if !entry.Dir && entry.Name != datadir.FileLock {
			if files[entry.Name], err = readFile(s.FS, s.abs(datadir.Meta, entry.Name)); err != nil {
				return err
			}
		}
	}

	// Read the store in two ways: file by file, and through its manifest. If the files show more, the salvaged keys count.
	before := s.Damage
	salvaged, unreadable := meta.Salvage(files, s.FS.CacheID(s.abs(datadir.Meta)))
	contents, err := s.readStore(files)
	switch {
	case len(files) == 0:
		s.loseMeta(s.abs(datadir.Meta), 0, "the metadata store is missing")
	case len(unreadable) > 0:
		for _, damage := range unreadable {
			s.loseMeta(s.abs(datadir.Meta, damage.File), damage.Pos, damage.Reason.Error())
		}
		contents = salvaged
	case errors.Is(err, kafka.ErrUnsupported), s.ctx.Err() != nil:
		return errors.Join(err, s.ctx.Err())
	case err != nil: // the copy is in memory, so this is no failure of the disk
		reason, _, _ := strings.Cut(err.Error(), "\n")
		s.loseMeta(s.abs(datadir.Meta), 0, reason)
		contents = salvaged
	case !s.metaLost && salvaged.NewerThan(contents):
		s.loseMeta(s.abs(datadir.Meta), 0, "the manifest omits writes that the store's files hold")
		contents = salvaged
	}

	if s.Damage > before {
		_ = s.close() // it is damaged
		if s.store, err = createStore(vfs.NewMemory(), "/", contents); err != nil {
			return err
		}
	}
	return s.readKeys()
}

// readStore opens a copy of the store's files, and reports damaged tables.
func (s *survey) readStore(files map[string][]byte) (_ meta.Contents, err error) {
	mem := vfs.NewMemory()
	if err := errors.Join(mem.Mkdir(datadir.Meta), writeFiles(mem, datadir.Meta, files)); err != nil {
		return nil, err
	}
	if s.store, err = meta.Open(meta.Options{FS: mem, Dir: datadir.Meta}); err != nil {
		return nil, err
	}

	found, err := s.store.Verify(s.ctx)
	if err != nil {
		return nil, err
	}
	for _, damage := range found {
		if s.store.KeysLost() {
			s.loseMeta(s.abs(damage.File), damage.Pos, damage.Reason.Error())
		} else {
			s.report(Finding{
				Damage: true, File: s.abs(damage.File), Pos: damage.Pos, Problem: damage.Reason.Error(),
				Action: "write the store again",
			})
		}
	}
	return s.store.Contents()
}

// loseMeta reports damage after which no value of the store is known to be current.
func (s *survey) loseMeta(file string, pos int64, problem string) {
	s.metaLost = true
	s.report(Finding{
		Damage: true, File: file, Pos: pos, Problem: problem,
		Action: "build a new store from the readable keys and the logs; " +
			"settings, committed offsets, sequences and queue state may be older or lost",
	})
}

// createStore creates a store in the engine's directory root.
func createStore(fsys vfs.FS, root string, c meta.Contents) (*meta.Store, error) {
	if err := makeDirs(fsys, root, datadir.Meta); err != nil {
		return nil, err
	}
	store, err := meta.Open(meta.Options{FS: fsys, Dir: path.Join(root, datadir.Meta), Create: true})
	if err != nil {
		return nil, err
	}
	if err := store.Load(c); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return store, nil
}

// readKeys reads the keys that concern all partitions.
func (s *survey) readKeys() (err error) {
	if s.engine, err = s.store.EngineState(); err != nil {
		return err
	}
	s.maxEpoch = s.engine.Incarnation
	s.maxProducer = s.engine.NextProducerID

	topics, err := s.store.Topics()
	if err != nil {
		return err
	}
	deletions, err := s.store.Deletions()
	if err != nil {
		return err
	}
	for _, t := range append(deletions, topics...) {
		if t.State == meta.Deleting {
			s.deleted[t.ID.String()] = true
		} else if !s.deleted[t.ID.String()] {
			s.topics = append(s.topics, t)
		}
	}

	return s.store.Txns(func(_ string, t meta.Txn) error {
		if t.Last != nil {
			s.addDecision(*t.Last)
		}
		for _, u := range t.Unfinished {
			s.addDecision(u.TxnEnd)
		}
		return nil
	})
}

// crashed reports whether an engine may ever have crashed in the directory.
func (s *survey) crashed() bool { return !s.engine.Clean || s.engine.Incarnation > 0 }

// keepFinished suspends DeleteFinished in all topics. The store may have lost a reader, and the records that this reader needs would
// otherwise be deleted.
func (s *survey) keepFinished() error {
	for _, t := range s.topics {
		if config, _ := broker.ParseConfig(t.Config); !config.DeleteFinished {
			continue
		}
		s.report(Finding{
			File: s.abs(datadir.Meta), Problem: "a queue or group that reads the topic " + t.Name + " may be lost",
			Action: "suspend " + broker.DeleteFinished + "; turn it on again once all readers have run",
		})
		t.Config = maps.Clone(t.Config)
		t.Config[broker.DeleteFinished] = broker.Suspended
		if err := s.store.PutTopic(t); err != nil {
			return err
		}
	}
	return nil
}
