package vfs

import (
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"time"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
)

// FS is a file system. All methods are safe for concurrent use. Names are slash-separated paths, as NameOf returns
// them. Errors of missing and existing files match fs.ErrNotExist and fs.ErrExist, those of a full disk ErrNoSpace.
type FS interface {
	// Create creates a new empty file for reading and writing; it fails with fs.ErrExist if name is there. limit is
	// the size in bytes that the file is not expected to outgrow: mappings grow with the file up to it.
	// limit 0 asks for positioned reads and writes only. The name is durable only after SyncDir of its directory.
	Create(name string, limit int64) (File, error)
	// Open opens an existing file for reading and writing; limit as for Create, at least the file's size.
	Open(name string, limit int64) (File, error)
	// OpenRead opens an existing file for reading: WriteAt, Reserve, Truncate and Sync fail.
	OpenRead(name string) (File, error)

	// Mkdir creates one directory; its parent exists. It fails with fs.ErrExist if name is there.
	Mkdir(name string) error
	// Remove unlinks a file or an empty directory. Open files stay readable until they are closed.
	Remove(name string) error
	// Rename moves a file or a directory, and replaces a file that has the new name. It is atomic across a crash.
	Rename(oldname, newname string) error
	// SetModTime sets the Info.ModTime of a file; the zero time leaves it as it is.
	SetModTime(name string, t time.Time) error
	// Stat describes a file or a directory.
	Stat(name string) (Info, error)
	// List describes what is in a directory, sorted by name.
	List(dir string) ([]Info, error)
	// SyncDir makes the names in dir durable: creations, renames and removals before it.
	SyncDir(dir string) error

	// Lock takes the lock file name for this process and for this opener, creating the file if it is missing. If
	// another opener holds it, also one of the same process, Lock fails at once with *LockedError. The file is
	// never removed.
	Lock(name string) (io.Closer, error)
	// Locked reports whether the lock file name is held now, and by which process; pid is 0 if unknown. A missing file is
	// not held. Locked writes nothing and never makes a concurrent Lock fail.
	Locked(name string) (held bool, pid int, err error)
	// MaxOpen is how many files this process may have open at a time, or 0 if there is no limit.
	MaxOpen() int
	// Free returns the bytes that may still be written to the file system that holds dir, and its size. Both are
	// Unlimited if the file system cannot tell.
	Free(dir string) (free, total int64, err error)
	// CacheID identifies the page cache of the files in dir. While it stays the same, they have every byte that was
	// written to them, synced or not, also by a process that has been killed. It changes with the boot id, with the
	// mount, and with each failed Sync of one of these files. "" means that the system cannot tell.
	CacheID(dir string) string

	// Watch returns what notices that the disk has stopped answering. It is nil if the file system never waits.
	Watch() *diskwatch.Watch

	// Pebble returns the same file system as pebble sees it.
	Pebble() pebblevfs.FS
	// Close frees what the file system keeps for itself (files that it has borrowed). Files must be closed before.
	Close() error
}

// File is one file. ReadAt, Window, Release, Fault and Size may be called at any time from any goroutine until Close; WriteAt,
// Reserve and Truncate by one goroutine at a time. Sync may run concurrently with all of them.
type File interface {
	// ReadAt reads len(p) bytes at off, with io.EOF if the file ends before.
	io.ReaderAt
	// WriteAt writes p at off. The bytes are in the page cache, and safe from a crash of the process, when it returns. A failed write is
	// sure to leave nothing behind only in space that Reserve or an earlier write has given the file. If the process is killed during the
	// call, a prefix of p has been written.
	io.WriterAt

	// Name is the name the file was opened by; a later Rename does not change it.
	Name() string

	// Window returns the n bytes at off, which must lie within the file (else io.ErrUnexpectedEOF). Where it can, the
	// result aliases the file (the read-only mapping, or a chunk of memory) and is valid until Close; else it is read
	// into *buf, which is replaced by a larger one as needed, and is valid until *buf is used again. It must not be
	// written to. Bytes of a mapping can fault when they are touched: see Catch. They are in memory when Window returns, but may leave
	// it. So take the window again after a pause, or touching it could wait for the disk and stop the whole program.
	Window(off int64, n int, buf *[]byte) ([]byte, error)
	// Release says that a reader has gone through the bytes [off, end) in order, so that their pages need no longer count as memory of the
	// process. It is a hint: windows of them stay valid.
	Release(off, end int64)
	// Fault reports whether addr lies in one of the file's mappings, and at which offset of the file.
	Fault(addr uintptr) (off int64, ok bool)

	// Size is the file's size, reserved space included.
	Size() int64
	// Reserve grows the file to at least size bytes and allocates their blocks. A full disk thus fails here, and not in the
	// middle of a later write. A Reserve that fails leaves the file as it was. The new bytes read as zero, but no zeros are written.
	Reserve(size int64) error
	// Truncate sets the size. Bytes cut off are gone: growing again shows zeros.
	Truncate(size int64) error
	// Sync makes the file's bytes and size durable (fdatasync, F_FULLFSYNC). Once it has failed, the file cannot be trusted:
	// neither a second Sync nor the page cache says what the disk holds.
	Sync() error
	// DropCache forgets clean cached pages from off on, so that the next reads there come from the disk. It may forget
	// some before off too. It cannot forget pages that another process maps, and works only on Linux.
	DropCache(off int64) error
	// Close releases the file and its mappings. It does not sync.
	Close() error
}

// Info describes a file or a directory.
type Info struct {
	Name string // last element of the path
	Size int64
	Dir  bool
	// ModTime is when bytes or size last changed, zero for a directory.
	ModTime time.Time
	// ID distinguishes a file from all others, also from a later one that takes its name or, on Linux, its inode
	// number. It is 0 if unknown, and for a directory. List may leave it 0.
	ID uint64
}

// maxName is the length in bytes of the longest file name that every file system takes.
const maxName = 255

// FitName returns name+rest, with name cut short if the whole is longer than a file name may be.
func FitName(name, rest string) string { return name[:min(len(name), maxName-len(rest))] + rest }

// ErrNoSpace matches every error that means the disk, the quota or the file size limit is exhausted.
var ErrNoSpace = errors.New("no space left")

// LockedError identifies the holder of a lock.
type LockedError struct {
	Name string
	PID  int // 0 if unknown
}

func (e *LockedError) Error() string {
	if e.PID == 0 {
		return fmt.Sprintf("%s is locked by another opener; stop the other process, and do not delete the file", e.Name)
	}
	return fmt.Sprintf("%s is locked by process %d; stop that process, and do not delete the file", e.Name, e.PID)
}

// FaultError is an I/O error on mapped bytes: the disk could not supply a page, or the file was truncated.
type FaultError struct {
	File string
	Off  int64
}

func (e *FaultError) Error() string {
	return fmt.Sprintf("%s: mapped byte %d cannot be accessed", e.File, e.Off)
}

// Is makes every fault match ErrFault.
func (e *FaultError) Is(target error) bool { return target == ErrFault }

// ErrFault matches every *FaultError.
var ErrFault = errors.New("mapped memory fault")

// Arm makes faults on mapped bytes panic on this goroutine instead of ending the process, and returns what Catch must
// restore. It costs a few nanoseconds: once per batch, not once per record.
//
//	func (c *Cursor) decode() (err error) {
//		defer vfs.Catch(vfs.Arm(), c.file, &err)
//		... touch bytes that c.file.Window returned ...
func Arm() (old bool) { return debug.SetPanicOnFault(true) }

// Catch turns a fault inside f's mappings into a *FaultError in *err, and lets every other panic continue. Defer it with the
// result of Arm. f may be nil if no file is touched.
func Catch(old bool, f File, err *error) {
	debug.SetPanicOnFault(old)
	r := recover()
	if r == nil {
		return
	}
	if a, ok := r.(interface{ Addr() uintptr }); ok && f != nil {
		if off, ok := f.Fault(a.Addr()); ok {
			*err = &FaultError{File: f.Name(), Off: off}
			return
		}
	}
	panic(r)
}
