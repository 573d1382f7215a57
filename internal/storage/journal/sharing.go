package journal

// sharing decides whether a caller uses the journal or syncs its own file. The journal pays off when callers wait for several
// files at once, or when a crowd waits for one file. Other programs never use it, and so write nothing twice.
type sharing struct {
	// alone is the writer whose own sync callers are waiting for, and callers is their number.
	alone   *Writer
	callers int
	// patience is how many more sync groups go through the journal even though they all have the same single writer. Without it,
	// the first caller to return after a sync group would find no other caller, and sync its own file.
	patience int
	last     *Writer // of the last sync group
}

const fullPatience = 16

// A crowd is many callers with small records. A file that is synced often takes a system call for each append, and a crowd's
// appends would take as long as their sync. With the journal, the appends are memory writes into the file's mapping, and the sync
// group is one system call.
const (
	crowdCallers = 16  // at least
	crowdBytes   = 512 // for each caller, at most
)

// hasManySmallWriters reports whether that many callers, with that many bytes in all, are a crowd.
func hasManySmallWriters(callers int32, bytes int64) bool {
	return callers >= crowdCallers && bytes <= int64(callers)*crowdBytes
}

// onSyncGroup notes a sync group that has succeeded.
func (s *sharing) onSyncGroup(g *SyncGroup) {
	writers := g.writers
	// Half a crowd keeps the journal in use, so that a load near the limits does not change back and forth.
	crowded := hasManySmallWriters(2*g.callers.Load(), int64(len(g.data)))
	if crowded || len(writers) > 1 || writers[0].w != s.last {
		s.patience = fullPatience
	} else {
		s.patience = max(s.patience-1, 0)
	}
	s.last = writers[0].w
}

// NoteOwnSync says that a sync of the writer's own file has served that many callers, with that many bytes in all. After a
// crowd, the next callers use the journal.
func (w *Writer) NoteOwnSync(callers int32, bytes int64) {
	if hasManySmallWriters(callers, bytes) {
		w.j.mu.Lock()
		defer w.j.mu.Unlock()
		w.j.mu.sharing.patience = fullPatience
	}
}

// BeginOwnSync reports whether a caller with a small unsynced end should sync the writer's own file. If so, the caller must call
// EndOwnSync after the sync. Otherwise it should stage that end.
func (w *Writer) BeginOwnSync() bool {
	w.j.mu.Lock()
	defer w.j.mu.Unlock()
	s := &w.j.mu.sharing
	if s.callers > 0 && s.alone != w {
		s.patience = fullPatience
	}
	if s.patience > 0 {
		return false
	}
	s.alone = w
	s.callers++
	return true
}

// EndOwnSync records that a caller no longer waits for a sync of the writer's own file. Call it once for each BeginOwnSync that
// has returned true.
func (w *Writer) EndOwnSync() {
	w.j.mu.Lock()
	defer w.j.mu.Unlock()
	w.j.mu.sharing.callers--
}
