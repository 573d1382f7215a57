package ops

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Target is where operations run: an engine or a client in this process, or the socket of a running program.
type Target struct {
	client   stream.Client            // nil with a socket
	dial     func() (net.Conn, error) // nil with a client
	observer Observer
	shared   *sharedTarget // nil unless a Directory shares the client
}

// Options configures Open.
type Options struct {
	Observer Observer       // required
	Engine   stream.Options // for an engine that Open opens; Open sets ReadOnly and CleanInterval
	NoSocket bool           // do not ask a running program
}

// Open returns the running program's socket if there is one, and otherwise opens the directory. ReadLogs and ReadAll
// open it read-only, without a lock. The error matches stream.ErrLocked if the access needs a socket and none works.
func Open(ctx context.Context, dir string, access Access, o Options) (*Target, error) {
	if err := CheckDir(dir, min(access, ReadAll)); err != nil && access != Create {
		return nil, err
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	if err := checkFinished(dir); err != nil {
		return nil, err
	}
	t := &Target{observer: o.Observer}
	held, pid := lockHolder(abs)
	why := errNoSocket
	if o.NoSocket {
		why = errors.New("--no-socket is set")
	} else if held {
		socket := &Target{observer: o.Observer, dial: func() (net.Conn, error) { return dialSocket(abs) }}
		var c net.Conn
		if c, _, why = socket.connect(ctx); why == nil {
			return socket, c.Close()
		}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	locked := &lockedError{dir, pid, why}
	if held && access != ReadLogs {
		return nil, locked
	}
	if err := CheckDir(dir, access); err != nil {
		return nil, err
	}
	o.Engine.ReadOnly = access < Write
	o.Engine.CleanInterval = broker.NoCleaning // the command may be about to raise a retention
	engine, err := stream.Open(dir, &o.Engine)
	if errors.Is(err, stream.ErrCorrupt) {
		return nil, fmt.Errorf("%w; 'runnel repair' shows what can be done, and 'runnel dump' still reads records", err)
	} else if err != nil {
		return nil, err
	}
	t.client = engine
	if internals.Broker(engine).LockedByOther() {
		if access != ReadLogs { // the program has just started
			return nil, errors.Join(locked, t.Close())
		}
		o.Observer.Notef("%s, so only the logs are read: settings, and topics and partitions without records, "+
			"are missing", locked.cause())
	}
	return t, nil
}

// InProgram returns a target for the program's own engine, or for a client of a cluster. Do not close it.
func InProgram(c stream.Client, o Observer) *Target {
	return &Target{client: c, observer: programObserver{o}}
}

// Engine returns the engine that Open has opened, or nil if operations go through a socket.
func (t *Target) Engine() *stream.Engine {
	engine, _ := t.client.(*stream.Engine)
	return engine
}

// IsCluster reports whether the target has only queues, jobs and schedules, since it is a client of a cluster.
func (t *Target) IsCluster() bool { return t.client != nil && internals.ClusterOf(t.client) != nil }

// Close closes the engine that Open has opened.
func (t *Target) Close() error {
	if t.client == nil {
		return nil
	}
	return t.client.Close()
}

// CheckDir reports whether dir is a data directory that this process should open with the given access.
func CheckDir(dir string, access Access) error {
	entries, err := os.ReadDir(dir)
	// A new file system, and an Open that was killed early, leave these.
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		return slices.Contains([]string{"lost+found", datadir.FileLock, datadir.FileRank, datadir.FileRunnelNew}, e.Name())
	})
	has := func(name string) bool {
		return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == name })
	}
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case dir == "":
		return errors.New("the directory path is empty")
	case missing && access == Create:
		return nil
	case missing:
		return fmt.Errorf("there is no directory %s", dir)
	case err != nil:
		return err
	case has(datadir.FileRunnel), access == Create && len(entries) == 0:
	case has(datadir.Meta) && has(datadir.Topics):
		return fmt.Errorf("%w: the file RUNNEL is missing in %s", stream.ErrCorrupt, dir)
	default:
		return fmt.Errorf("%s is not a Runnel data directory: it has no file RUNNEL", dir)
	}
	if access < Write {
		return nil
	}
	if has("BACKUP") {
		return fmt.Errorf("%s is a backup, which this command would turn into a data directory: "+
			"'runnel restore' makes a copy to work on", dir)
	}
	return CheckOwner(dir)
}

// checkFinished refuses a directory that a standby, a restore or a first backup has not completed. The error does not suggest damage:
// the state is normal while the process runs, and no repair helps afterwards.
func checkFinished(dir string) error {
	text, _ := os.ReadFile(filepath.Join(dir, datadir.FileRunnel)) // opening the engine reports any error
	if string(text) != datadir.RunnelUnfinished && string(text) != datadir.RunnelSuperseded {
		return nil
	}
	if held, _ := lockHolder(dir); held {
		return fmt.Errorf("%s cannot be read yet: its program is a standby, or is still copying into it", dir)
	}
	return datadir.CheckCopyFinished(string(text))
}

// CheckOwner refuses to let root write to another user's data directory.
func CheckOwner(dir string) error {
	info, err := os.Stat(filepath.Join(dir, datadir.FileRunnel))
	if err != nil {
		info, err = os.Stat(dir)
	}
	if err == nil && os.Geteuid() == 0 && owner(info) != 0 {
		return fmt.Errorf("%s belongs to user %d, and files written by root could keep its program from starting: "+
			"run the command with sudo -u '#%[2]d'", dir, owner(info))
	}
	return err
}

// lockHolder reports whether an engine has dir open, and the id of its process. It ignores errors, since opening the engine reports them.
func lockHolder(dir string) (held bool, pid int) {
	disk := vfs.NewDisk()
	defer disk.Close()
	held, pid, _ = disk.Locked(vfs.NameOf(filepath.Join(dir, datadir.FileLock)))
	return held, pid
}

// lockedError says that a running program has the directory open and cannot be asked.
type lockedError struct {
	dir string
	pid int // 0: unknown
	why error
}

func (e *lockedError) cause() string {
	holder := "another process"
	if e.pid != 0 {
		holder = fmt.Sprint("process ", e.pid)
	}
	if e.why == errNoSocket {
		return fmt.Sprintf("%s has %s open and does not call inspect.Serve", holder, e.dir)
	}
	return fmt.Sprintf("%s has %s open and cannot be asked (%v)", holder, e.dir, e.why)
}

func (e *lockedError) Error() string {
	if _, isOtherVersion := errors.AsType[*versionError](e.why); isOtherVersion {
		return fmt.Sprintf("cannot ask the program that has %s open: %v", e.dir, e.why)
	}
	return e.cause() + ", so only topics and records can be read. " +
		"This command needs the program stopped, or its socket (package stream/inspect)"
}

func (e *lockedError) Unwrap() error { return stream.ErrLocked }
