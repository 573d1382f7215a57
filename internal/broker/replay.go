package broker

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"path"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/datadir"
	"github.com/runnelmq/runnel/internal/journal"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
)

// Replay is the journal that a crashed engine has left. Whatever reads such a directory first calls WriteBack, or reads
// through View. Neither needs the store, which may itself lack bytes that only the journal has.
type Replay struct {
	journal.Contents
	dir datadir.Dir
}

// ReadJournal reads the journal with this id; see journal.Read.
func ReadJournal(dir datadir.Dir, id uint64) (*Replay, error) {
	contents, err := journal.Read(dir, id)
	if err != nil {
		return nil, fmt.Errorf("read the journal: %w", err)
	}
	return &Replay{Contents: contents, dir: dir}, nil
}

// targets returns the targets in a fixed order, those of the store first.
func (r *Replay) targets() []journal.Target {
	return slices.SortedFunc(maps.Keys(r.Patches), func(a, b journal.Target) int {
		return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.TopicID, b.TopicID), cmp.Compare(a.Number, b.Number))
	})
}

// find returns the file of a target, or "" if its bytes are obsolete. See log.FindJournalled for assumedID.
func (r *Replay) find(t journal.Target, assumedID string) (string, error) {
	if t.Partition != "" {
		return log.FindJournalled(r.dir.FS, path.Join(r.dir.Part(datadir.Topics), t.Partition), t, assumedID)
	}
	name := path.Join(r.dir.Part(datadir.Meta), meta.LogName(t.Number))
	_, err := r.dir.FS.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil // pebble has flushed it, and never uses a number again
	}
	return name, err
}

// WriteBack durably writes the bytes of all targets into their files. It returns the errors by target. The directory is
// locked, and journal.Settle has run before the journal was read.
func (r *Replay) WriteBack() map[journal.Target]error {
	var mu sync.Mutex
	failed := map[journal.Target]error{}
	forEachParallel(r.targets(), func(t journal.Target) {
		if err := r.writeBack(t, ""); err != nil {
			mu.Lock()
			defer mu.Unlock()
			failed[t] = err
		}
	})
	return failed
}

// WriteBackAll is WriteBack for a caller without a store. It stops at the first error. Like View, it takes a directory
// without a topic id for that of the journal's records, and a missing segment for one of a deleted topic.
func (r *Replay) WriteBackAll() error {
	for _, t := range r.targets() {
		if err := r.writeBack(t, t.TopicID); err != nil && !errors.Is(err, log.ErrNoSegment) {
			return err
		}
	}
	return nil
}

func (r *Replay) writeBack(t journal.Target, assumedID string) error {
	name, err := r.find(t, assumedID)
	if err == nil && name != "" {
		err = log.Unshare(r.dir.FS, name, math.MaxInt64)
	}
	if err == nil && name != "" {
		err = journal.WriteBack(r.dir.FS, name, r.Patches[t])
	}
	if err != nil {
		return fmt.Errorf("write back the journal: %w", err)
	}
	return nil
}

// View returns a read-only file system that shows the files as WriteBack would leave them.
func (r *Replay) View() (vfs.FS, error) {
	files := map[string]vfs.PatchedFile{}
	for t, patches := range r.Patches {
		name, err := r.find(t, t.TopicID)
		if err != nil && !errors.Is(err, log.ErrNoSegment) {
			return nil, err
		}
		if name == "" || hasPatches(r.dir.FS, name, patches) {
			continue
		}
		info, err := r.dir.FS.Stat(name)
		if err != nil {
			return nil, err
		}
		files[path.Clean(name)] = vfs.PatchedFile{ID: info.ID, Patches: patches}
	}
	return vfs.Patched(r.dir.FS, files), nil
}

// hasPatches reports whether a file is known to have these bytes, as it does if only the process has died.
func hasPatches(fsys vfs.FS, name string, patches []vfs.Patch) bool {
	f, err := fsys.OpenRead(name)
	if err != nil {
		return false
	}
	defer f.Close()
	return !slices.ContainsFunc(patches, func(p vfs.Patch) bool {
		have, err := io.ReadAll(io.NewSectionReader(f, p.Pos, int64(len(p.Data))))
		return err != nil || !bytes.Equal(have, p.Data)
	})
}

// ViewJournal returns a view of a directory with the bytes that only its journal has, and the journal's damage. Beside
// a running engine it returns the directory's own file system: the page cache has everything then.
func ViewJournal(dir datadir.Dir) (view vfs.FS, damage []*kafka.CorruptError, err error) {
	id := crashedJournal(dir)
	if id == 0 {
		return dir.FS, nil, nil
	}
	replay, err := ReadJournal(dir, id)
	if err == nil {
		view, err = replay.View()
	}
	if crashedJournal(dir) != id {
		return dir.FS, nil, nil // an engine has recovered the directory meanwhile
	}
	if err != nil {
		return nil, nil, err
	}
	return view, replay.Damage, nil
}

// crashedJournal returns the id of the directory's journal, or 0 if it has none or an engine is running.
func crashedJournal(dir datadir.Dir) uint64 {
	id, _ := dir.Journal() // the caller reads RUNNEL too, and reports the error
	if id == 0 {
		return 0
	}
	if held, _, _ := dir.FS.Locked(dir.Join(datadir.FileLock)); held {
		return 0
	}
	return id
}
