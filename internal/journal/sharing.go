package journal

// sharing decides between the journal and a file's own sync. The journal pays only where several files are waited for
// at once. A program that waits for one file at a time never uses it, and writes nothing twice.
type sharing struct {
	// alone is the writer whose own sync callers are waiting for, and callers is their number.
	alone   *Writer
	callers int
	// patience is how many more rounds of one and the same writer go through the journal. Without it, the first caller
	// to come back after a round would find no other, and sync its own file.
	patience int
	last     *Writer // of the last round
}

const fullPatience = 16

// onRound notes the writers of a round.
func (s *sharing) onRound(writers []stagedWriter) {
	if len(writers) > 1 || writers[0].w != s.last {
		s.patience = fullPatience
	} else {
		s.patience = max(s.patience-1, 0)
	}
	s.last = writers[0].w
}

// BeginOwnSync reports whether a caller with a small unsynced end should sync the writer's own file. If so, it calls
// EndOwnSync afterwards. Otherwise it should stage that end.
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

// EndOwnSync follows a BeginOwnSync that has returned true.
func (w *Writer) EndOwnSync() {
	w.j.mu.Lock()
	defer w.j.mu.Unlock()
	w.j.mu.sharing.callers--
}
