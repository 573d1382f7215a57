package vfs

import (
	"errors"
	"slices"
)

// errInUse is what a Sim with Windows' rules says where Windows says "access is denied".
var errInUse = errors.New("access is denied: the file is open")

// UseWindowsRules makes the disk and its images treat open files by the strictest rules that Windows has, which the
// package comment lists. Call it before any file is opened. It returns s.
func (s *Sim) UseWindowsRules() *Sim {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.windows = true
	return s
}

func (s *Sim) hasWindowsRules() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.windows
}

// forbidMoves prevents an open file from being renamed or removed under Windows' rules. Pebble opens its files that way.
func (h *simHandle) forbidMoves() {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	h.immovable = true
	h.node.immovable++
}

// isDoomed reports whether a name has been removed, and stays only until its file is closed.
func (st *simState) isDoomed(dir *simNode, name string) bool {
	n := dir.live[name]
	return n != nil && slices.Contains(n.doomed, simEdit{dir: dir, name: name})
}

// removeAtClose marks the name of an open file for removal at its last close, as Windows does.
func (st *simState) removeAtClose(op, name string, n *simNode) error {
	if n.immovable > 0 {
		return pathError(op, name, errInUse)
	}
	dir, base, _ := st.parent(op, name)
	n.doomed = append(n.doomed, simEdit{dir: dir, name: base})
	return nil
}

// closed updates a file's node when one of its handles has been closed. Closing the last handle removes the names that
// removeAtClose has marked.
func (st *simState) closed(h *simHandle) {
	n := h.node
	n.opens--
	if h.immovable {
		n.immovable--
	}
	if n.opens > 0 || len(n.doomed) == 0 {
		st.free(n)
		return
	}
	for _, removal := range n.doomed {
		st.perform(removal)
	}
	n.doomed = nil
}

// mayRenameOnWindows reports whether n may be renamed, to a name that leads to replaced or to nothing.
func mayRenameOnWindows(n, replaced *simNode) bool {
	if replaced != nil && (replaced.dir || replaced.opens > 0) {
		return false
	}
	if n.dir {
		return !n.holdsOpenFiles()
	}
	return n.immovable == 0
}

// holdsOpenFiles reports whether a file under a directory is open. It ignores files with several names, because only a file that
// was opened through the directory counts, and the Sim does not know which name was used.
func (n *simNode) holdsOpenFiles() bool {
	for _, child := range n.live {
		if (child.opens > 0 && child.links == 1) || child.holdsOpenFiles() {
			return true
		}
	}
	return false
}
