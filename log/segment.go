package log

import (
	"errors"
	"io/fs"
	"math"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// segment is one file of batches with its indexes. A sealed segment opens its file and loads its indexes on first use.
type segment struct {
	l    *Log
	dir  string
	base int64

	// sealedSize is the number of bytes of a sealed segment, -1 while it is active. It is set before the log end moves
	// into the next segment: a reader that loads the log end first and then sees -1 knows that everything below that end
	// lies in this file.
	sealedSize atomic.Int64
	// next is the base offset of the segment after a sealed one; set before sealedSize. For a removed segment it may
	// disagree with the segment list.
	next int64
	// written is the position after the last published batch; stored before the log end.
	written atomic.Int64
	// syncedSize is the position up to which the active segment is synced; -1: unknown, after recovery.
	syncedSize atomic.Int64

	indexes atomic.Pointer[indexes]
	aborted atomic.Pointer[index.Aborted] // nil: not read, or empty
	txns    atomic.Pointer[TxnIndex]      // checksum of aborted, once sealed; nil: unknown
	checked checkedSet

	fetchHints fetchHints
	counts     countCache
	garbage    garbageEstimate // guarded by Log.compactMu

	// refs counts the log's own reference and one for each reader; the last unref closes the file. It has the value
	// closing while closeIdle closes a file that the log still references.
	refs atomic.Int64
	used atomic.Bool // the file was used since the file budget last looked
	// retired is set when the segment has left the segment list.
	retired atomic.Bool

	mu struct {
		sync.Mutex         // opening and loading
		writesStopped bool // its files are removed or replaced
		dropped       bool // only readers hold references
	}
	file atomic.Pointer[vfs.File]

	// Only the writer touches these.
	reserved  int64 // bytes reserved in the file
	savedAt   int64 // the size when a flush last updated the index files
	sealedAt  int64 // size at which it was last sealed, -1: never
	unindexed int64 // bytes since the last index entry
	firstTime int64 // max timestamp of the first batch, for the segment's age
	maxTime   index.TimeEntry
	// firstAppend is the time of the first append, and appendedBy what noteAppend has kept last. Both are ms, and 0 if from before Open.
	firstAppend, appendedBy int64
	// lastAppended is the last append since Open, by the monotonic clock; zero: none. lastAppendedWall is its time in ms.
	lastAppended     time.Time
	lastAppendedWall int64

	swapped bool   // read-only: its file is still called .swap
	id      uint64 // read-only: identifies the file, whose name may be reused
	// read-only: the offset expected at written
	at         int64
	damaged    bool                                  // found by compaction; guarded by Log.compactMu
	reported   bool                                  // compaction has reported it as unreadable; guarded by Log.compactMu
	seen       int64                                 // when Retain first saw it active, in ms; 0: never
	saved      struct{ offsets, times, aborted int } // entries in the index files
	hasMarkers bool                                  // it has markers, or may have
}

type indexes struct {
	offsets *index.Offsets
	times   *index.Times
	// holes says that the indexes were built from a damaged segment, so the segment's greatest timestamp is unknown.
	holes bool
}

func (l *Log) newSegment(base int64) *segment {
	s := &segment{l: l, dir: l.o.Dir, base: base}
	s.refs.Store(1)
	s.sealedSize.Store(-1)
	s.syncedSize.Store(-1)
	s.sealedAt = -1
	s.maxTime = index.TimeEntry{Timestamp: -1, Offset: base}
	s.firstTime = -1
	return s
}

func newIndexes(base int64) *indexes {
	return &indexes{offsets: index.NewOffsets(base), times: index.NewTimes(base)}
}

func (s *segment) name(suffix string) string {
	if s.swapped && suffix == suffixLog {
		suffix = suffixSwap
	}
	return fileName(s.dir, s.base, suffix)
}

// closing is the value of refs while closeIdle runs.
const closing = math.MinInt64 / 2

// acquire takes a reference, unless the segment is gone.
func (s *segment) acquire() bool {
	for {
		n := s.refs.Load()
		if n == 0 {
			return false
		}
		if n < 0 {
			s.awaitClosed()
			continue
		}
		if s.refs.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

// awaitClosed waits for a running closeIdle.
func (s *segment) awaitClosed() {
	s.mu.Lock()
	defer s.mu.Unlock()
}

// markSealed marks the segment as sealed. next is the base offset of the following segment.
func (s *segment) markSealed(next int64) {
	s.next = next
	s.sealedSize.Store(s.written.Load())
}

// end returns the offset after the segment. For the active segment that is the argument, the log end offset.
func (s *segment) end(end int64) int64 {
	if s.sealedSize.Load() >= 0 {
		return s.next
	}
	return end
}

// stopWrites stops all writes under the segment's file names, before those files are removed or replaced.
func (s *segment) stopWrites() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.writesStopped = true
}

// retire drops the log's reference to a segment that has been taken out of the segment list. A cursor keeps it until its
// next batch.
func (s *segment) retire() {
	s.retired.Store(true)
	s.stopWrites()
	if sabotage.On(sabotage.Unmap) {
		if f := s.file.Load(); f != nil {
			_ = (*f).Close()
		}
	}
	s.drop()
}

// drop releases the log's own reference to the segment. The segment also stops using its file names, which may belong to a new topic
// after a deletion.
func (s *segment) drop() {
	s.mu.Lock() // not while closeIdle works
	defer s.mu.Unlock()
	s.mu.writesStopped = true
	s.mu.dropped = true
	s.unref()
}

func (s *segment) unref() {
	if s.refs.Add(-1) == 0 {
		if f := s.file.Load(); f != nil {
			// No sync is needed here: Close and roll have synced, and Abandon discards unsynced data.
			_ = (*f).Close()
			s.l.o.Files.closed(s)
		}
	}
}

// closeIdle closes the file if only the log has a reference, and drops the indexes that can be read again. The file
// must be durable, with no write in progress.
func (s *segment) closeIdle() bool {
	if !s.mu.TryLock() { // it is being opened or loaded, perhaps by the goroutine that needs another file
		return false
	}
	defer s.mu.Unlock()
	f := s.file.Load()
	if f == nil || s.mu.dropped || !s.refs.CompareAndSwap(1, closing) {
		return false
	}
	s.file.Store(nil)
	if s.sealedSize.Load() >= 0 {
		s.indexes.Store(nil)
		if s.txns.Load() != nil {
			s.aborted.Store(nil)
		}
	}
	_ = (*f).Close()
	s.refs.Store(1)
	s.l.o.Files.closed(s)
	return true
}

// open returns the segment's file, opening it if needed: read-only if sealed, read-write if active. The caller holds a
// reference, or is the writer.
func (s *segment) open() (vfs.File, error) {
	if f := s.file.Load(); f != nil {
		if !s.used.Load() {
			s.used.Store(true)
		}
		return *f, nil
	}
	defer s.l.turns().openers.take()()
	f, err := s.openFile()
	if err == nil {
		s.l.o.Files.opened(s, s.l)
	}
	return f, err
}

func (s *segment) openFile() (f vfs.File, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.file.Load(); f != nil {
		return *f, nil
	}
	if s.mu.writesStopped {
		if err := s.l.Err(); err != nil {
			return nil, err // a swap has failed half way
		}
		return nil, errMoved
	}
	fsys, name := s.l.o.FS, s.name(suffixLog)
	if s.sealedSize.Load() >= 0 || s.l.o.ReadOnly {
		f, err = fsys.OpenRead(name)
	} else {
		var info vfs.Info
		if info, err = fsys.Stat(name); err == nil {
			f, err = fsys.Open(name, max(s.l.settings.Load().SegmentBytes, info.Size))
		}
	}
	if err == nil && s.l.o.ReadOnly {
		if err = s.l.checkSameFile(s); err != nil {
			err = errors.Join(err, f.Close())
		}
	}
	if err != nil {
		return nil, err
	}
	s.setFile(f)
	return f, nil
}

func (s *segment) setFile(f vfs.File) {
	s.used.Store(true)
	s.file.Store(&f)
}

// readFile reads all of a small file. It returns nil and no error if the file is missing.
func readFile(fsys vfs.FS, name string) ([]byte, error) {
	f, err := fsys.OpenRead(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	b := make([]byte, f.Size())
	if len(b) > 0 {
		if n, rerr := f.ReadAt(b, 0); n < len(b) {
			err = rerr
		}
	}
	return b, errors.Join(err, f.Close())
}

// createEmpty creates a file, or truncates an existing one.
func createEmpty(fsys vfs.FS, name string) (vfs.File, error) {
	f, err := fsys.Create(name, 0)
	if !errors.Is(err, fs.ErrExist) {
		return f, err
	}
	if err := Unshare(fsys, name, 0); err != nil {
		return nil, err
	}
	if f, err = fsys.Open(name, 0); err != nil {
		return nil, err
	}
	if err := f.Truncate(0); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// writeFile replaces the contents of name with b, durably if sync is set. It does not sync the directory.
func writeFile(fsys vfs.FS, name string, b []byte, sync bool) (err error) {
	f, err := createEmpty(fsys, name)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err = f.WriteAt(b, 0); err != nil {
		return err
	}
	if sync {
		return f.Sync()
	}
	return nil
}

// removeFile removes a file of a log, which may be missing or open. On Windows an open file is moved next to the log's directory and
// stays there until it is closed. The owner of the logs cleans up there with vfs.RemoveLeftovers.
func removeFile(fsys vfs.FS, name string) error {
	err := vfs.RemoveOpen(fsys, name, path.Join(path.Dir(name), ".."))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// renameOver gives a file the name of another, which may be open. On Windows that takes two steps, and a crash between
// them leaves no file of that name.
func renameOver(fsys vfs.FS, from, to string) error {
	if vfs.HasWindowsRules(fsys) {
		if _, err := fsys.Stat(from); err != nil {
			return err
		}
		if err := removeFile(fsys, to); err != nil {
			return err
		}
	}
	return fsys.Rename(from, to)
}
