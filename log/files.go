package log

import (
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/vfs"
)

// FileBudget bounds the open segment files of an engine's logs. Idle files are synced if needed, closed, and reopened
// on demand. A file in use is never closed, so the bound may be exceeded for a moment.
type FileBudget struct {
	files  *vfs.FileShare
	onOpen func()
	n      atomic.Int64 // in mu.open
	mu     struct {
		sync.Mutex
		open map[*segment]*Log
	}
}

// NewFileBudget returns a budget for the given number of open files.
func NewFileBudget(most int) *FileBudget {
	return NewSharedFileBudget(vfs.FixedFileShare(most), func() {})
}

// NewSharedFileBudget returns a budget whose limit follows the other engines of the process. It calls onOpen after it
// has counted a file, perhaps under the lock of a log.
func NewSharedFileBudget(files *vfs.FileShare, onOpen func()) *FileBudget {
	f := &FileBudget{files: files, onOpen: onOpen}
	f.mu.open = map[*segment]*Log{}
	return f
}

// Count is how many files are open.
func (f *FileBudget) Count() int { return int(f.n.Load()) }

// share is how many files one caller may have open at once.
func (f *FileBudget) share() int {
	const most = 32
	if f == nil {
		return most
	}
	return min(max(f.limit()/8, 2), most)
}

// AtLimit reports whether the budget is used up. Readers then close the cursors that they can do without.
func (f *FileBudget) AtLimit() bool { return f.Count() >= f.limit() }

func (f *FileBudget) limit() int { return f.files.Limit() }

// opened counts the file of s, and closes others if the budget is exceeded.
func (f *FileBudget) opened(s *segment, l *Log) {
	if f == nil {
		return
	}
	f.mu.Lock()
	f.mu.open[s] = l
	f.recount()
	f.mu.Unlock()
	f.Trim()
	f.onOpen()
}

// Trim closes idle files that exceed the limit.
func (f *FileBudget) Trim() {
	if n := f.Count() - f.limit(); n > 0 {
		f.evict(n)
	}
}

// recount follows a change of mu.open. mu is held.
func (f *FileBudget) recount() {
	n := int64(len(f.mu.open))
	f.files.Add(int(n - f.n.Swap(n)))
}

func (f *FileBudget) closed(s *segment) {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.mu.open, s)
	f.recount()
}

// victim is a segment whose file may be closed, and its log.
type victim struct {
	s *segment
	l *Log
}

// evict closes up to n idle files.
func (f *FileBudget) evict(n int) {
	for range 2 { // the second round also takes recently used files
		for _, v := range f.victims(n + n/2 + 1) {
			if n > 0 && v.l.closeIdle(v.s) {
				n--
			}
		}
		if n <= 0 {
			return
		}
	}
}

// victims returns up to n segments that have not been used since it last visited them. Random map order is good enough
// to choose among those.
func (f *FileBudget) victims(n int) (vs []victim) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for s, l := range f.mu.open {
		if s.used.Swap(false) {
			continue
		}
		if vs = append(vs, victim{s, l}); len(vs) == n {
			break
		}
	}
	return vs
}

// closeIdle closes the file of an idle segment, and reports whether it could.
func (l *Log) closeIdle(s *segment) bool {
	if s.sealedSize.Load() >= 0 {
		return s.closeIdle()
	}
	// The writer may be busy, and may itself be waiting for this goroutine.
	if !l.mu.TryLock() {
		return false
	}
	defer l.mu.Unlock()
	f := s.file.Load()
	if f == nil || l.mu.closed || l.segments.Load().active != s || l.Err() != nil {
		return false
	}
	if !l.o.ReadOnly && l.durable.Load() < l.end.Load() && l.syncExclusive(*f) != nil {
		return false
	}
	return s.closeIdle()
}

// retryWhenOutOfFiles is a file system that closes idle files and retries once when the process is out of file
// descriptors.
type retryWhenOutOfFiles struct {
	vfs.FS
	files *FileBudget
}

func (p retryWhenOutOfFiles) SyncDir(dir string) error {
	_, err := p.retry(func() (vfs.File, error) { return nil, p.FS.SyncDir(dir) })
	return err
}

func (p retryWhenOutOfFiles) retry(open func() (vfs.File, error)) (vfs.File, error) {
	f, err := open()
	if vfs.IsTooManyOpen(err) {
		p.files.evict(p.files.Count()/4 + 1)
		f, err = open()
	}
	return f, err
}

func (p retryWhenOutOfFiles) Create(name string, limit int64) (vfs.File, error) {
	return p.retry(func() (vfs.File, error) { return p.FS.Create(name, limit) })
}

func (p retryWhenOutOfFiles) Open(name string, limit int64) (vfs.File, error) {
	return p.retry(func() (vfs.File, error) { return p.FS.Open(name, limit) })
}

func (p retryWhenOutOfFiles) OpenRead(name string) (vfs.File, error) {
	return p.retry(func() (vfs.File, error) { return p.FS.OpenRead(name) })
}
