package meta

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	fileSalvage   = "salvage.new" // the table that isolate is writing
	prefixDamaged = "damaged-"    // a damaged table, kept for inspection
)

// isolate removes damaged tables from the database. The caller must have called pinDB.
//
// Pebble cannot work with a damaged table: it retries a failed compaction of level 0 at once and forever, and without compactions
// level 0 grows until writes stall. So isolate replaces all tables by one new table, in a single change of the manifest. The new
// table holds every readable key and the damage list. Writes wait meanwhile, and reads continue.
func (s *Store) isolate(db database) error {
	s.writes.Lock()
	defer s.writes.Unlock()
	s.current.compactions.Pause()
	s.metDamage.Store(false)
	if err := s.rewrite(db); errors.Is(err, kafka.ErrCorrupt) {
		return err
	} else if err != nil {
		s.guard.Load().Freeze(err)
	}
	if err := s.Err(); err != nil {
		return err
	}
	s.current.compactions.Resume()
	return nil
}

// readIsolating calls fn with the database. If fn meets a damaged table, it isolates the damage and calls fn once more.
func (s *Store) readIsolating(fn func(db database) error) error {
	return s.read(func(db database) error {
		if err := fn(db); !errors.Is(err, errTable) {
			return err
		}
		if err := s.isolate(db); err != nil {
			return err
		}
		return fn(db)
	})
}

func (s *Store) rewrite(db database) error {
	if err := errors.Join(db.Flush(), s.Err()); err != nil {
		return err
	}
	c, err := s.salvage(db)
	if err != nil || len(c.found) == 0 {
		return err
	}
	s.report(c.found)
	all := s.knownDamage()
	if v, ok := c.values[string(keyDamage)]; ok && len(all) == 0 { // the store is being opened
		if all, err = decodeDamage(v); err != nil {
			return err
		}
	}
	all = slices.Clone(all)
	for _, d := range c.found {
		if !slices.ContainsFunc(all, func(o damage) bool { return o.File == d.File && o.Pos == d.Pos }) {
			all = append(all, d)
		}
	}
	if d := c.vitalLoss(); d != nil && !s.markedOpen.Load() {
		return fmt.Errorf("%w; topics, the leader epoch or the next producer id may be among them, and cannot be "+
			"guessed safely: restore the directory from a backup", s.damageError(d))
	}
	c.values[string(keyDamage)] = all.encode()
	g, name := s.guard.Load(), path.Join(s.o.Dir, fileSalvage)
	for _, d := range c.found {
		// Bypass the guard: the store works without the copy, so an error must not fail it.
		_ = pebblevfs.LinkOrCopy(g.Unwrap(), path.Join(s.o.Dir, d.File), path.Join(s.o.Dir, prefixDamaged+d.File))
	}
	if err := errors.Join(writeTable(g, name, db.TableFormat(), c.values), s.Err()); err != nil {
		return err
	}
	s.damage.Store(&all) // first, so that no reader takes a lost key for an absent one
	defer s.invalidateRecording()
	err = db.IngestAndExcise(name)
	if s.NeedsRestore() {
		s.requestRecovery()
	}
	return err
}

func writeTable(g *guardFS, name string, format sstable.TableFormat, values map[string][]byte) error {
	// After a crash the name may still be a link to a live table.
	if err := g.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := g.Create(name, pebblevfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), tableOptions().MakeWriterOptions(0, format))
	for _, k := range slices.Sorted(maps.Keys(values)) {
		if err := w.Set([]byte(k), values[k]); err != nil {
			return errors.Join(err, w.Close())
		}
	}
	return w.Close()
}

// salvaged is the merged content of tables.
type salvaged struct {
	values map[string][]byte
	found  damageList
}

func (s *Store) salvage(db database) (*salvaged, error) {
	for last := ""; ; {
		c := &salvaged{values: map[string][]byte{}}
		err := s.eachTable(db, func(t table, err error) error {
			c.add(t)
			return err
		})
		if !errors.Is(err, fs.ErrNotExist) || err.Error() == last {
			return c, err
		}
		last = err.Error() // a compaction that was still running has replaced the table
	}
}

// add applies a table that is newer than all before it.
func (c *salvaged) add(t table) {
	c.found = append(c.found, t.damage...)
	if len(t.damage) > 0 || len(t.deletions) > 0 {
		for _, key := range slices.Collect(maps.Keys(c.values)) {
			k := []byte(key)
			older := k[0] == spaceOlder
			switch {
			case t.deletes(k, 0), older && t.deletes(k[1:], 0):
				delete(c.values, key)
			case !older && damageList(t.damage).covers(k):
				c.values[string(olderKey(k))] = c.values[key]
				delete(c.values, key)
			}
		}
	}
	for _, p := range t.points {
		delete(c.values, string(olderKey([]byte(p.key))))
	}
	for _, p := range slices.Backward(t.points) { // a key's newest version comes first
		if p.deleted || t.deletes([]byte(p.key), p.seq) {
			delete(c.values, p.key)
		} else {
			c.values[p.key] = p.value
		}
	}
}

// deletes reports whether a range deletion of the table covers this version of a key.
func (t *table) deletes(k []byte, seq pebble.SeqNum) bool {
	return slices.ContainsFunc(t.deletions, func(d rangeDeletion) bool { return d.seq > seq && d.contains(k) })
}

// vitalLoss returns damage that may have destroyed the incarnation, the next producer id or a topic, or nil. Only a running
// engine can restore these keys.
func (c *salvaged) vitalLoss() *damage {
	for _, k := range [][]byte{keyIncarnation, keyProducerID} {
		if _, ok := c.values[string(k)]; !ok && c.found.covers(k) {
			return c.found.find(keySpan(k))
		}
	}
	return c.found.find(prefixSpan(spaceTopic))
}

// eachTable reads the tables from the disk, bypassing pebble's cache, oldest first. fn gets a table or the I/O error.
func (s *Store) eachTable(db database, fn func(t table, err error) error) error {
	tables, err := db.Tables()
	if err != nil {
		return err
	}
	for _, info := range tables {
		if err := fn(s.loadTable(info)); err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) loadTable(info tableInfo) (t table, err error) {
	data, err := s.readFile(info.name)
	if err != nil {
		return t, err
	}
	t = readTable(data, info.keys)
	for i := range t.damage {
		t.damage[i].File = info.name
	}
	slices.SortFunc(t.damage, func(a, b damage) int { return cmp.Compare(a.Pos, b.Pos) })
	return t, nil
}

// readFile returns the bytes of one of the store's files.
func (s *Store) readFile(name string) (data []byte, err error) {
	f, err := s.o.FS.OpenRead(path.Join(s.o.Dir, name))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	data = make([]byte, f.Size())
	if n, err := f.ReadAt(data, 0); n < len(data) {
		return nil, err
	}
	return data, nil
}
