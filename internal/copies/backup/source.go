package backup

import (
	"context"
	"iter"
	"log/slog"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// Source is the open engine that a backup copies.
type Source struct {
	Engine
	Dir        datadir.Dir
	WritableFS vfs.FS // Dir.FS without the wrapper of a read-only engine
	Store      *meta.Store
	Survey     *Survey // nil unless Dir is a backup that lists its files
	ReadOnly   bool
	MinFree    int64 // bytes of the file system that the engine's appends leave free
	Logger     *slog.Logger
	Now        func() int64 // wall clock in ms
}

// Engine is what a backup asks of the broker.
type Engine interface {
	// CheckUnchanged returns kafka.ErrLocked if the engine is read-only, and another has opened its directory.
	CheckUnchanged() error
	// OpenLogs opens the logs that may have records. Afterwards, a partition whose log is not open is empty.
	OpenLogs(ctx context.Context) error
	// Logs yields the open logs.
	Logs() iter.Seq[Log]
	// BeginCapture waits until no other capture runs. Two would wait for each other's pins.
	BeginCapture() (end func())
	// TryPause calls fn with the open logs, while no append runs and no topic changes. Appends wait meanwhile with their
	// locks held, so neither TryPause nor fn may wait for a lock: TryPause returns without calling fn instead.
	TryPause(fn func(logs iter.Seq[Log]))
	// OpenCopy opens another engine, read-only, on dir. Verifying it calls pace with the size of each read.
	OpenCopy(dir datadir.Dir, pace func(n int)) (Copy, error)
}

// Log is the open log of one partition of the source.
type Log interface {
	ID() meta.PartitionID
	Name() kafka.TopicPartition
	// Pin returns an image of the log, and keeps its segments from being removed or replaced until Unpin. If it would have to wait
	// and wait is false, it returns nil.
	Pin(wait bool) *log.Image
	// Err returns why the log has failed, or nil.
	Err() error
	// Explain replaces kafka.ErrClosed by its cause, if the topic was deleted or the log has failed.
	Explain(err error) error
}

// Copy is a staged backup, opened as a restore would open it.
type Copy interface {
	// VerifyMeta reads the whole store. An error means that the check is incomplete.
	VerifyMeta(ctx context.Context) (damage *kafka.CorruptError, err error)
	// Partitions yields the partitions that are in use.
	Partitions() iter.Seq[meta.PartitionID]
	// VerifyLog reads a whole log, and returns its first damage. Damaged hints, and damage that has been given up, do
	// not count: the source lives with them too.
	VerifyLog(ctx context.Context, id meta.PartitionID) (damage *kafka.CorruptError, err error)
	Close() error
}
