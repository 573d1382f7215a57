package ledger

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Host is what the parts of a queue need of the engine.
type Host interface {
	// Used returns the numbers of a topic's partitions that may have records.
	Used(id meta.TopicID) []int32
	// Estimate is Log.Count without opening or reading the log. The count may be too high, and the timestamp too early.
	Estimate(id meta.PartitionID, from, to int64) (records, first int64, err error)
	// Space says how full the disk is.
	Space() Space
}

// CopyingHost is a Host whose logs are CopiedLogs.
type CopyingHost interface {
	// CatchUp waits until the logs have all records that were stored before the call.
	CatchUp(ctx context.Context) error
	// CatchUpToStable is like CatchUp, but leaves out the records after an open transaction, and so waits for no transaction.
	CatchUpToStable(ctx context.Context) error
}

// Bounds are the offsets of a log at one moment.
type Bounds struct {
	Start, Durable, Stable, End int64 // Stable is the last stable offset
	OpenedAt                    int64 // the end when this process first opened the log
	Epoch                       int32 // the leader epoch of the records that are appended now
	// Uncopied is the number of offsets from End on that have arrived in a cluster, and that its copy still lacks.
	Uncopied int64
}

// Log is a queue's view of one partition. Sync and Count may run at the same time as other calls.
type Log interface {
	records.Log // Bounds must have succeeded before a Read

	// Bounds opens the log if needed, and returns its bounds.
	Bounds() (Bounds, error)
	// OpenTxns returns the transactions that are open. Bounds must have succeeded.
	OpenTxns() []jobtable.OpenTxn
	// GCWatermark returns the offset below which records may have left the log because all its readers had finished
	// them. Bounds must have succeeded.
	GCWatermark() int64
	// NoteJobs says that the log has records with an id or a due time, for which the disk needs a larger reserve.
	NoteJobs()
	// Watch turns notifications on or off. While they are on, the log calls wake, under any lock, when its bounds move. Watch is
	// idempotent.
	Watch(on bool)
	// Sync waits until the log is durable up to the offset.
	Sync(upTo int64) error
	// Precede tries to let the records below upTo share the sync of a batch of the store. With ok, they are durable no later than a batch
	// that is given the condition, and keep their offsets even if the log fails.
	Precede(upTo int64) (condition meta.Condition, ok bool)
	// Count returns the number of committed records in [from, to) and the first one's timestamp in ms. It leaves out
	// those from the last stable offset on. With an error, the number is an upper bound.
	Count(from, to int64) (records, first int64, err error)
}

// CopiedLog is a Log that holds copies of a partition's unfinished records, and lags behind the partition.
type CopiedLog interface {
	Log
	// RestartAt drops the copies, and begins again at an offset.
	RestartAt(offset int64) error
}

// Fence keeps jobs from running in this process while another one may have taken over the queues.
type Fence interface {
	// CheckAssurance returns why no job may run now, or nil. It may be called with a queue's lock.
	CheckAssurance() error
	// ConfirmAttempts confirms that the attempts that have just been committed may start. It is called without a lock, and may wait.
	// After an error their jobs do not start, and the queue tries again at the next queue.Coordinator.FenceChanged.
	ConfirmAttempts() error
}

// CheckFence returns why no job may run now, or nil. It needs no lock.
func (q *Queue) CheckFence() error {
	if q.Fence != nil {
		return q.Fence.CheckAssurance()
	}
	return nil
}

// Space says how full the disk is.
type Space int8

const (
	// SpaceAmple lets producers append.
	SpaceAmple Space = iota
	// SpaceInReserve refuses appends. What is left is for draining the queues, so records are classified only as workers
	// need them.
	SpaceInReserve
	// SpaceExhausted has just enough left for the store itself, so no table may grow by more than a little.
	SpaceExhausted
)

// SpaceCheckInterval is how long the result of Host.Space is cached, unless OutdateSpace is called.
const SpaceCheckInterval = 100 * time.Millisecond

// Space says how full the disk is.
func (q *Queue) Space() Space {
	if q.Now.Elapsed >= q.spaceHoldsUntil {
		q.lastSpace = q.Host.Space()
		q.spaceHoldsUntil = q.Now.Elapsed + SpaceCheckInterval.Milliseconds()
	}
	return q.lastSpace
}

// OutdateSpace has the next call of Space ask the host.
func (q *Queue) OutdateSpace() { q.spaceHoldsUntil = 0 }
