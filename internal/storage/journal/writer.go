package journal

import (
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Writer is the owner of one target at a time, such as a log. It counts its progress in marks, which only rise: offsets
// or bytes. All methods are safe for concurrent use.
type Writer struct {
	j         *Journal
	onDurable func(mark int64)

	// Journal.mu guards the rest.
	synced int64      // the mark up to which its own file is synced
	needs  [2]int64   // for each file of the journal, the last mark that it needs there; 0: none
	group  *SyncGroup // the last one in which it has staged bytes
	index  int        // in group.writers
}

// NewWriter returns a writer. onDurable is called with the last staged mark after each of its sync groups that succeeds,
// before the sync group's waiters return. It must not wait for the journal.
func (j *Journal) NewWriter(onDurable func(mark int64)) *Writer {
	return &Writer{j: j, onDurable: onDurable}
}

// Inherit returns a writer that keeps the journal of the last run from being removed until the writer is freed.
func (j *Journal) Inherit() *Writer {
	j.mu.Lock()
	defer j.mu.Unlock()
	w := &Writer{j: j}
	w.ref(0, 1) // a reference on either file keeps both, and any mark above 0 holds until Free
	return w
}

// Stage copies a patch of the target into the open sync group, and returns that sync group. All bytes before the patch must be
// synced or staged. mark is the writer's progress after the patch. Stage returns nil if the journal refuses the patch.
func (w *Writer) Stage(t Target, p vfs.Patch, mark int64) *SyncGroup {
	j := w.j
	j.mu.Lock()
	defer j.mu.Unlock()
	g := j.groupWithRoom(maxEntryOverhead + len(p.Data))
	if g == nil {
		return nil
	}

	g.data = appendEntry(g.data, t, p)
	j.mu.generations[g.file].end = g.pos + int64(len(g.data))
	if t.Partition == "" {
		g.hasStore.Store(true)
		j.waiter.Wake()
	}
	if w.group != g {
		w.group = g
		w.index = len(g.writers)
		g.writers = append(g.writers, stagedWriter{w: w})
	}
	g.writers[w.index].mark = mark
	// A sync of the writer's own file may have covered the patch meanwhile. Then the writer does not rely on the journal for it.
	if mark > w.synced {
		w.ref(g.file, mark)
	}
	return g
}

// ref keeps a file of the journal until the writer is synced up to mark. mu is held.
func (w *Writer) ref(file int, mark int64) {
	if w.needs[file] == 0 {
		w.j.mu.generations[file].refs++
	}
	w.needs[file] = mark
}

// Synced says that the writer's own file is synced up to mark, and frees what it has staged below.
func (w *Writer) Synced(mark int64) {
	w.j.mu.Lock()
	defer w.j.mu.Unlock()
	w.synced = max(w.synced, mark)
	for file, needed := range w.needs {
		if needed != 0 && needed <= mark {
			w.needs[file] = 0
			w.j.mu.generations[file].refs--
		}
	}
}

// Free releases all that the writer has staged or will stage. Call it when the target is synced for good, or deleted.
func (w *Writer) Free() { w.Synced(1<<63 - 1) }

// NeedsJournal reports whether the journal has bytes of the writer that its own file may lack.
func (w *Writer) NeedsJournal() bool {
	w.j.mu.Lock()
	defer w.j.mu.Unlock()
	return w.needs != [2]int64{}
}

// Staged returns all bytes of the target for which the writer relies on the journal, and perhaps earlier bytes. It is for a file
// whose own contents cannot be trusted. The result includes the bytes of unfinished and failed sync groups. The writer must not
// stage meanwhile.
func (w *Writer) Staged(t Target) ([]vfs.Patch, error) {
	j := w.j
	var found patchList
	collect := func(entries []entry) {
		for _, e := range entries {
			if e.target() == t {
				found.add(e.Patch)
			}
		}
	}

	var sizes [2]int64
	j.mu.Lock()
	for _, r := range j.mu.unwritten {
		entries, _ := parseEntries(nil, r.data)
		collect(entries)
	}
	for file, needed := range w.needs {
		if needed != 0 {
			sizes[file] = j.mu.generations[file].durable
		}
	}
	j.mu.Unlock()

	for file, size := range sizes {
		if err := readSyncGroups(j.o.Dir, file, size, collect); err != nil {
			return nil, err
		}
	}
	return found.sorted(), nil
}
