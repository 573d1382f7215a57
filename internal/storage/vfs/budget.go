package vfs

import "sync/atomic"

// process counts what all engines of this process hold. It has only atomic numbers: engines may run in different
// testing/synctest bubbles, which cannot share a channel or a timer.
var process struct {
	files, maps, addresses atomic.Int64
	skipSyncs              atomic.Bool // see SkipSyncs
}

// share is what one engine holds of a resource of the process.
type share struct {
	used atomic.Int64
	all  *atomic.Int64 // held by all engines, this one included
}

// limit returns how much the engine may hold now. alone is how much it could hold without other engines. The limit is three
// quarters of what the other engines leave of a pool of 4/3 × alone. So some is always left for a later engine, and engines that
// all want more approach equal parts.
func (s *share) limit(alone int64) int64 { return alone - max(s.all.Load()-s.used.Load(), 0)*3/4 }

func (s *share) add(n int64) {
	s.all.Add(n)
	s.used.Add(n)
}

// tryAdd adds n unless that would exceed the limit.
func (s *share) tryAdd(n, alone int64) bool {
	s.add(n)
	if s.used.Load() > s.limit(alone) {
		s.add(-n)
		return false
	}
	return true
}

const (
	// otherFiles is about how many files an engine has open beside segments: its lock, the store, index files.
	otherFiles = 12
	// minFiles is how many segment files an engine may keep open, however many the others have.
	minFiles = 4
	// modestFiles is how many segment files an engine keeps open without regard to the host program's files.
	modestFiles = 1024
	// checkEvery is how many files are opened between two checks of the host program.
	checkEvery = 64
)

// FileShare is one engine's part of the files that its process may open. It is safe for concurrent use.
type FileShare struct {
	files share
	alone int64 // the limit without other engines
	disk  *disk // nil: the files take no descriptors, and nothing is shared

	opens   atomic.Int64
	yielded atomic.Int64 // how many of alone are left to the host program, see CheckHost
}

// NewFileShare counts a new engine on fsys until Close.
func NewFileShare(fsys FS) *FileShare {
	s := FixedFileShare(maxFiles(fsys.MaxOpen()))
	if s.disk, _ = fsys.(*disk); s.disk != nil {
		s.files.all = &process.files
		s.files.add(otherFiles)
	}
	return s
}

// FixedFileShare returns a share of n files that other engines do not affect.
func FixedFileShare(n int) *FileShare {
	return &FileShare{files: share{all: new(atomic.Int64)}, alone: int64(n)}
}

// maxFiles returns how many segment files a single engine may keep open, given the limit of the process (0: none). If that limit
// is small, all engines together use a third of it. If it is large, they leave a quarter of it plus 1024 files.
func maxFiles(limit int) int {
	if limit <= 0 {
		limit = maxOpenCap
	}
	return max(limit/4, (limit*3/4-1024)*3/4)
}

// Add counts n segment files as opened, or as closed if n is negative.
func (s *FileShare) Add(n int) {
	s.files.add(int64(n))
	if n > 0 && s.opens.Add(1)%checkEvery == 0 {
		s.CheckHost()
	}
}

// CheckHost makes the engine give up files to the host program. If the process has three quarters of its files open, it lowers
// Limit below what the engine holds. Otherwise it restores Limit.
func (s *FileShare) CheckHost() {
	held := s.files.used.Load() - otherFiles
	if s.disk != nil && held >= modestFiles && manyFilesOpen() {
		s.yielded.Store(s.alone - max(held-held/8, modestFiles))
	} else {
		s.yielded.Store(0)
	}
}

// Limit is how many segment files the engine may keep open now. It falls when other engines open files.
func (s *FileShare) Limit() int {
	n := min(s.files.limit(s.alone), s.alone-s.yielded.Load())
	return int(max(n, min(s.alone, minFiles)))
}

// Large reports whether the engine holds so many files that the rest of the process could run short. The engine must then call
// CheckHost and Limit from time to time, even while it is idle, since nothing else can notify it.
func (s *FileShare) Large() bool {
	return s.disk != nil && s.files.used.Load()-otherFiles > max(s.alone/8, minFiles)
}

// Close stops counting the engine. Call it once. Segment files count until Add says that they are closed.
func (s *FileShare) Close() {
	if s.disk != nil {
		s.files.add(-otherFiles)
	}
}
