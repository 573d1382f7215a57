package replica

import (
	"context"
	"iter"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/stream/remote"
)

// Settings configures the remote copy. It has the options of stream.Remote, with the defaults filled in.
type Settings struct {
	Store                 remote.Store
	Sync                  bool
	Interval, Keep, Lease time.Duration
	Name                  string
	Rank                  int64
	AutoRank              bool
	MustExist, Move       bool
	Progress              func(done, total int64) // bytes of a download; it may be nil
	// IsWriterKilled has Acquire claim the copy without the takeover delay. It is for streamtest, which has killed the last
	// writer itself. The claim fences that writer like any other.
	IsWriterKilled bool
	// Rewinds has a directory that was restored from the copy replace its newest state, and fences the writer at once. The copy keeps
	// its name and its rank.
	Rewinds bool
	// OutlastsOutages has Acquire wait for an object store that has not answered yet, as it does for one that has.
	OutlastsOutages bool
	// Report gets the result of each of a standby's attempts to catch up. It may be nil.
	Report func(error)
}

// Options configures Acquire. All fields are needed.
type Options struct {
	Settings
	Dir         datadir.Dir // locked by the caller
	IsDirNew    bool        // the lock has created it
	Logger      *slog.Logger
	Now         func() int64         // wall clock in ms
	Asleep      func() time.Duration // see vfs.Asleep
	MinFree     int64                // bytes of the file system that appends leave free
	LockTimeout time.Duration        // how long to be the standby of a writer that is alive
	// ReadLineage reads the lineage of the directory, which has a metadata store, and does not change it.
	ReadLineage func() (meta.Lineage, error)
	// View returns the directory's file system with the bytes that only its journal has.
	View func() (vfs.FS, error)
}

// Source is the open engine that a Writer copies. The engine keeps all of it usable until the Writer has ended.
type Source interface {
	Store() *meta.Store
	// CheckLogs opens the logs that may have records. It returns an error if a log or a topic is in a state that no kill
	// could have left.
	CheckLogs(ctx context.Context) error
	// Logs, BeginCapture and TryPause are as in backup.Engine.
	Logs() iter.Seq[Log]
	BeginCapture() (end func())
	TryPause(fn func(logs iter.Seq[Log]))
}

// Log is one opening of a partition's log. Two values are equal if they stand for the same opening.
type Log interface {
	backup.Log
	Stamp() log.Stamp
	// Deleted reports whether the topic has been deleted.
	Deleted() bool
	// Stage and WaitDurable are as in log.Log.
	Stage(upto int64) bool
	WaitDurable(ctx context.Context, upto int64) error
	// FindDamage reads the whole log, and returns the first damage of its records that has not been skipped.
	FindDamage(ctx context.Context) error
}
