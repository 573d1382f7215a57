package ops

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// Directory provides targets for a long-running command, while programs start and stop on the directory. It holds the directory's lock
// only during a change, so it does not keep a program from starting. It is safe for concurrent use.
type Directory struct {
	path    string
	options Options
	copies  *stateCopies // they outlast the engines, which change every few seconds beside a running program

	mu      sync.Mutex
	closed  bool
	current *sharedTarget // a read-only engine, or nil
	era     int           // of the latest engine
}

// sharedTarget is a read-only engine. Opening an engine can take a second, so callers share it while it is up to date.
type sharedTarget struct {
	directory *Directory
	// era is the same for engines that have replaced each other only to see new topics. They all see the same records.
	era     int
	target  *Target
	opened  time.Time
	program programState // just before that
	users   int
	idle    *time.Timer
}

// programState is what the files say about a directory's program. It is cheap to read, and cannot hang as a socket can.
type programState struct {
	isRunning bool
	pid       int
	hasSocket bool
}

func readProgramState(dir string) (p programState) {
	p.isRunning, p.pid = lockHolder(dir)
	for _, name := range []string{fileSocket, filePointer} {
		if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
			p.hasSocket = true
		}
	}
	return p
}

const (
	// idleLifetime is how long an unused engine stays open. An open engine keeps deleted files on the disk.
	idleLifetime = time.Minute
	// besideLifetime is how long an engine is reused while a running program has the directory. Such an engine does not see new topics.
	besideLifetime = 5 * time.Second
)

// NewDirectory returns a Directory for path, and opens nothing yet. o.Observer is not used.
func NewDirectory(path string, o Options) *Directory {
	return &Directory{path: path, options: o, copies: newStateCopies()}
}

// Use calls fn with a target that has the access and reports to o. fn must not close it.
func (d *Directory) Use(ctx context.Context, access Access, o Observer, fn func(*Target) error) error {
	options := d.options
	options.Observer = o
	if access >= Write {
		t, err := Open(ctx, d.path, access, options)
		if err != nil {
			return err
		}
		return errors.Join(fn(t), t.Close())
	}

	shared, err := d.acquire(ctx, options)
	if err != nil {
		return err
	}
	defer d.unref(shared)
	t := *shared.target
	t.observer, t.shared = o, shared
	if access == ReadAll && t.Engine() != nil && internals.Broker(t.Engine()).LockedByOther() {
		_, pid := lockHolder(d.path)
		return &lockedError{d.path, pid, errNoSocket}
	}
	return fn(&t)
}

func (d *Directory) acquire(ctx context.Context, o Options) (*sharedTarget, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return nil, stream.ErrClosed
	}
	program := readProgramState(d.path)
	if s := d.current; s != nil && s.program == program && s.isUpToDate() {
		s.users++
		return s, nil
	}
	if s := d.current; s == nil || s.program != program || !internals.Broker(s.target.Engine()).LockedByOther() {
		d.era++
	}
	d.retire()

	o.Observer = silent{} // Overview.LogsOnly says what Open would note
	t, err := Open(ctx, d.path, ReadLogs, o)
	if err != nil {
		return nil, err
	}
	s := &sharedTarget{directory: d, era: d.era, target: t, opened: time.Now(), program: program, users: 1}
	if t.Engine() != nil {
		s.idle = time.AfterFunc(idleLifetime, func() { d.expire(s) })
		d.current = s
	}
	return s, nil
}

func (s *sharedTarget) isUpToDate() bool {
	b := internals.Broker(s.target.Engine())
	if b.LockedByOther() {
		return s.program.isRunning && time.Since(s.opened) < besideLifetime
	}
	return b.CheckUnchanged() == nil
}

// hold keeps an engine that is in use open until release is called. s may be nil.
func (s *sharedTarget) hold() (release func()) {
	if s == nil {
		return func() {}
	}
	s.directory.mu.Lock()
	defer s.directory.mu.Unlock()
	s.users++
	return func() { s.directory.unref(s) }
}

func (d *Directory) unref(s *sharedTarget) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s.users--
	if s == d.current {
		s.idle.Reset(idleLifetime)
	} else if s.users == 0 {
		_ = s.target.Close() // it has written nothing
	}
}

func (d *Directory) expire(s *sharedTarget) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s == d.current && s.users == 0 { // otherwise unref starts the timer again
		d.retire()
	}
}

// retire stops handing out the current engine, and closes it if it is unused. Otherwise its last user closes it. The caller holds mu.
func (d *Directory) retire() {
	s := d.current
	if s == nil {
		return
	}
	d.current = nil
	s.idle.Stop()
	if s.users == 0 {
		_ = s.target.Close() // it has written nothing
	}
}

// Close releases the directory as soon as the calls of Use have returned.
func (d *Directory) Close() {
	d.copies.Close()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed = true
	d.retire()
}

// silent is an Observer that drops all reports.
type silent struct{}

func (silent) Progress(Progress)    {}
func (silent) Notef(string, ...any) {}
