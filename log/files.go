package log

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// FileBudget bounds the open segment files of an engine's logs. Idle files are closed, and reopened on demand. Files without unsynced
// data are closed first, because the others would have to be synced. A file in use is never closed, so the bound may be exceeded for a
// moment. To limit that excess, calls that open files take turns, and each closes other files before its turn ends.
type FileBudget struct {
	files   *vfs.FileShare
	onOpen  func()
	turns   fileTurns
	n, logs atomic.Int64 // lengths of mu.open and mu.logs
	mu      struct {
		sync.Mutex
		open map[*segment]*Log
		logs map[*Log]int // how many of open each has
	}
}

const (
	// extraFiles is how many files stay open beyond one for each log. Each keeps its segment's indexes in memory.
	extraFiles = 1024
	// evictAtOnce is how many files are closed at most for one that is opened. Trim closes the rest.
	evictAtOnce = 8
	// evictSample is how many extra candidates evict compares, beyond twice the number of files to close.
	evictSample = 32
)

// fileTurns are the turns of the calls that open files. The holder of one kind may wait for the kinds after it, so they must be separate.
type fileTurns struct {
	readers turns // see BeginRead
	writers turns // for Open, and for an append that opens files; taken before Log.mu
	openers turns // for segment.open
	namers  turns // for syncNames, under groupCommit.running
}

// turns returns the turns of the log's budget. Without a budget, no call waits.
func (l *Log) turns() fileTurns {
	if l.o.Files == nil {
		return fileTurns{}
	}
	return l.o.Files.turns
}

// awaitWritersTurn releases mu while it waits, so that the log's file can be closed meanwhile. mu is held.
func (l *Log) awaitWritersTurn() (end func()) {
	l.mu.Unlock()
	defer l.mu.Lock()
	return l.turns().writers.take()
}

// hasOpenFile reports whether the log can append without opening a file, unless it has to roll. mu is held.
func (l *Log) hasOpenFile() bool {
	s := l.segments.Load().active
	return l.marked.Load() && s != nil && s.file.Load() != nil
}

// turns limits how many calls do something at once. With nil there is no limit.
type turns chan struct{}

// filesPerTurn is the number of files of the budget for which there is one turn of each kind. The holders of one turn of each kind
// have up to seven files open, so together they need less than the budget once more.
const filesPerTurn = 8

// take waits for a turn, and returns the function that ends it.
func (t turns) take() (end func()) {
	if t == nil {
		return func() {}
	}
	t <- struct{}{}
	return func() { <-t }
}

// NewFileBudget returns a budget for the given number of open files.
func NewFileBudget(most int) *FileBudget {
	return NewSharedFileBudget(vfs.FixedFileShare(most), func() {})
}

// NewSharedFileBudget returns a budget whose limit comes from files, and so changes with the other engines of the process. The budget
// calls onOpen after it has counted an opened file, perhaps under the lock of a log.
func NewSharedFileBudget(files *vfs.FileShare, onOpen func()) *FileBudget {
	n := max(files.Limit()/filesPerTurn, 2)
	f := &FileBudget{files: files, onOpen: onOpen, turns: fileTurns{make(turns, n), make(turns, n), make(turns, n), make(turns, n)}}
	f.mu.open, f.mu.logs = map[*segment]*Log{}, map[*Log]int{}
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

func (f *FileBudget) limit() int { return min(f.files.Limit(), int(f.logs.Load())+extraFiles) }

// opened counts the file of s, and closes others if the budget is exceeded.
func (f *FileBudget) opened(s *segment, l *Log) {
	if f == nil {
		return
	}
	f.mu.Lock()
	if f.mu.open[s] == nil {
		f.mu.open[s] = l
		f.mu.logs[l]++
	}
	f.recount()
	f.mu.Unlock()
	f.evict(min(f.Count()-f.limit(), evictAtOnce))
	f.onOpen()
}

// BeginRead waits for a reader's turn, and returns the function that ends it. A file that a cursor holds cannot be closed, so many readers
// at once would exceed the budget. The caller holds no lock of a log, and closes its cursor before the end if the budget is AtLimit.
func (f *FileBudget) BeginRead() (end func()) { return f.turns.readers.take() }

// Trim closes idle files that exceed the limit.
func (f *FileBudget) Trim() { f.evict(f.Count() - f.limit()) }

// CloseUnused closes the idle files that have not been used since its last call. They are reopened on demand.
func (f *FileBudget) CloseUnused() {
	for _, v := range f.victims(f.Count()) {
		if v.cost == 0 {
			v.s.l.closeIdle(v.s, false)
		}
	}
}

// recount updates the atomic counters and the process's file share from mu.open and mu.logs. Call it after changing them, with mu held.
func (f *FileBudget) recount() {
	n := int64(len(f.mu.open))
	f.files.Add(int(n - f.n.Swap(n)))
	f.logs.Store(int64(len(f.mu.logs)))
}

func (f *FileBudget) closed(s *segment) {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.mu.open[s]
	if l == nil {
		return
	}
	delete(f.mu.open, s)
	if f.mu.logs[l]--; f.mu.logs[l] == 0 {
		delete(f.mu.logs, l)
	}
	f.recount()
}

// victim is a segment whose file may be closed, and what that would cost.
type victim struct {
	s    *segment
	cost int
}

// The parts of victim.cost.
const (
	costUsed     = 1 // used since the budget last looked, so it may soon be opened again
	costUnsynced = 2
	costHeld     = 4 // by a sync, which has to end first, or by a reader, and then it cannot be closed
)

// evict closes up to n idle files. It may wait for the running sync of a file.
func (f *FileBudget) evict(n int) { f.closeVictims(n, true) }

// closeVictims closes up to n idle files; see closeIdle for mayWait.
func (f *FileBudget) closeVictims(n int, mayWait bool) {
	if n <= 0 {
		return
	}
	vs := f.victims(2*n + evictSample)
	slices.SortFunc(vs, func(a, b victim) int { return a.cost - b.cost })
	for _, v := range vs {
		if n > 0 && v.s.l.closeIdle(v.s, mayWait) {
			n--
		}
	}
}

// victims returns up to n segments that are not held, or perhaps only by a sync. Random map order is good enough to choose among those.
func (f *FileBudget) victims(n int) []victim {
	vs := make([]victim, 0, n)
	f.mu.Lock()
	defer f.mu.Unlock()
	for s, l := range f.mu.open {
		v := victim{s: s}
		if s.refs.Load() != 1 {
			if s.sealedSize.Load() >= 0 || !l.flush.isRunning() {
				continue
			}
			v.cost += costHeld
		}
		if s.used.Swap(false) {
			v.cost += costUsed
		}
		if s.sealedSize.Load() < 0 && l.synced.Load() < l.end.Load() {
			v.cost += costUnsynced
		}
		if vs = append(vs, v); len(vs) == n {
			break
		}
	}
	return vs
}

// closeIdle closes the file of an idle segment, and reports whether it could. With mayWait, it waits for a running sync of the log.
func (l *Log) closeIdle(s *segment, mayWait bool) bool {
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
	isSynced := func() bool { return l.o.ReadOnly || l.synced.Load() >= l.end.Load() }
	if isSynced() && s.closeIdle() {
		return true
	}
	if !l.flush.begin(mayWait) {
		return false
	}
	defer l.flush.end()
	// The names are left to the next sync, since there may be no descriptor for them until this file is closed.
	return (isSynced() || l.syncActive(*f, false) == nil) && s.closeIdle()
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
		p.files.closeVictims(p.files.Count()/4+1, false) // the caller may be the running sync of a victim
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
