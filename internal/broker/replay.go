package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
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

// SettleJournal reads the journal of a locked directory and prepares it for WriteBack; see journal.Settle.
func SettleJournal(dir datadir.Dir, id uint64) (*Replay, error) {
	contents, err := journal.Settle(dir, id)
	if err != nil {
		return nil, fmt.Errorf("read the journal: %w", err)
	}
	return &Replay{Contents: contents, dir: dir}, nil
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

// outcome is the result of WriteBack for one target.
type outcome struct {
	unsynced bool // the segment already had all bytes, and was neither written nor synced
	err      error
}

// WriteBack durably writes the journal's bytes for all targets into their files. It skips segments that already have all their bytes.
// After a kill of the process that is every segment, so Open need not wait for their syncs. r must come from SettleJournal.
func (r *Replay) WriteBack() map[journal.Target]outcome {
	var mu sync.Mutex
	outcomes := map[journal.Target]outcome{}
	forEachParallel(r.Targets(), maxSyncs, func(t journal.Target) {
		result := outcome{unsynced: r.isWholeSegment(t)}
		if !result.unsynced {
			result.err = r.writeBack(t, "")
		}
		mu.Lock()
		defer mu.Unlock()
		outcomes[t] = result
	})
	return outcomes
}

// isWholeSegment reports whether t is a segment that is known to lack nothing.
func (r *Replay) isWholeSegment(t journal.Target) bool {
	if t.Partition == "" || len(r.Damage) > 0 {
		return false
	}
	name, _ := r.find(t, "") // writeBack reports the error
	return name != "" && r.IsIn(t, name)
}

// WriteBackAll durably writes back all targets, for a caller without a store. It stops at the first error. Like View, it assumes that a
// directory without a topic id belongs to the topic that the journal names, and that a missing segment belongs to a deleted topic.
func (r *Replay) WriteBackAll() error {
	for _, t := range r.Targets() {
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
		err = r.Contents.WriteBack(t, name)
	}
	if err != nil {
		return fmt.Errorf("write back the journal: %w", err)
	}
	return nil
}

// View returns a read-only file system that shows the files as WriteBack would leave them.
func (r *Replay) View() (vfs.FS, error) {
	files := map[string]vfs.PatchedFile{}
	for _, t := range r.Targets() {
		name, err := r.find(t, t.TopicID)
		if err != nil && !errors.Is(err, log.ErrNoSegment) {
			return nil, err
		}
		if name == "" || r.IsIn(t, name) {
			continue
		}
		patches, err := r.Patches(t)
		if err != nil {
			return nil, err
		}
		info, err := r.dir.FS.Stat(name)
		if err != nil {
			return nil, err
		}
		files[path.Clean(name)] = vfs.PatchedFile{ID: info.ID, Patches: patches}
	}
	return vfs.Patched(r.dir.FS, files), nil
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
