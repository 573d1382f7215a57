package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// Opener is implemented by the stream.Admin of a client that can be the target of a move.
type Opener interface {
	// OpenMove returns a Target that supersedes all earlier Targets of the cluster.
	OpenMove(ctx context.Context, c stream.Compression) (Target, error)
	// CheckFullQueues returns an error unless the client and the cluster are of the kind that Target.Import needs.
	CheckFullQueues() error
}

var (
	// ErrInterrupted means that a Target cannot continue, but that a new Target can.
	ErrInterrupted = errors.New("the move was interrupted")
	// ErrSequence means that a partition has refused a Stamp.
	ErrSequence = fmt.Errorf("%w by a refused sequence", ErrInterrupted)
)

// Stamp is a batch's producer id, epoch and first sequence. Of batches with the same stamp, a partition accepts one.
type Stamp struct {
	ID       int64 `json:"id"`
	Epoch    int16 `json:"epoch"`
	Sequence int32 `json:"sequence"`
}

// After returns the stamp of the next batch, after a batch with n records.
func (s Stamp) After(n int64) Stamp {
	s.Sequence = (s.Sequence + int32(n)) & math.MaxInt32
	return s
}

// Write is a batch for Target.Append, and its result.
type Write struct {
	To    stream.TopicPartition
	Stamp Stamp
	Batch batch.Batch // uncompressed; Append may change it

	Base int64 // its first offset, or that of an earlier batch with the same stamp and count
	Err  error // the batch may still arrive, and its memory may still be in use
}

// Limits are the sizes that the program has set for a Target, in bytes.
type Limits struct {
	BatchBytes   int // the largest batch that fits into a request
	MessageBytes int // max.message.bytes for topics without their own; 0: the engine's default
}

// chunkBytes returns the size of the chunks that the Target takes. A larger record is a chunk of its own.
func (l Limits) chunkBytes() int {
	return min(chunkBytes, l.BatchBytes, cmp.Or(l.MessageBytes, chunkBytes))
}

// Target is what a run needs beyond stream.Client. Append and Scan are called concurrently.
type Target interface {
	// Stamp returns the stamp for this Target's first batch in a partition.
	Stamp() Stamp
	// Check returns stream.ErrFenced if the Target has been superseded.
	Check(ctx context.Context) error
	// Fence makes the partitions refuse the stamps of earlier Targets. It uses up an offset.
	Fence(ctx context.Context, tps []stream.TopicPartition) error
	// Append writes batches to different partitions, each at most once, and stores their results.
	Append(ctx context.Context, ws ...*Write)
	// Scan visits the batches of records in [from, to), committed or not. Each is uncompressed, passes batch.Check, and
	// is valid during its visit.
	Scan(ctx context.Context, tp stream.TopicPartition, from, to int64, visit func(batch.Batch) error) error
	Limits() Limits
	// Alter changes a topic's settings, given by their Kafka names. Those in unset return to their defaults.
	Alter(ctx context.Context, topic string, set map[string]string, unset []string) error
	// CheckAlter returns the error that Alter would, and changes nothing.
	CheckAlter(ctx context.Context, topic string, set map[string]string, unset []string) error
	// FitAge gives a topic the segment.ms that it would get if it were created with these settings. A refusal is only logged.
	FitAge(ctx context.Context, topic string, settings map[string]string)
	// CheckSequences returns an error if the cluster has no place in which SetSequences could store sequences.
	CheckSequences(ctx context.Context) error
	// SetSequences stores the last sequences of named producers.
	SetSequences(ctx context.Context, byName map[string]map[stream.TopicPartition]int64) error
	// CheckQueues returns stream.ErrUnsupported if SetQueueStart cannot work.
	CheckQueues(ctx context.Context) error
	// SetQueueStart sets the offsets at which a queue without workers begins.
	SetQueueStart(ctx context.Context, queue string, o stream.Offsets) error
	// CheckImport returns the errors of Import that it can foresee, and reports whether the cluster has the queue.
	CheckImport(ctx context.Context, queue string) (exists bool, err error)
	// Import creates a queue with a keeper, or replaces one that is not open, atomically. fill writes the queue's state to an empty
	// store. Afterwards the queue's jobs do not depend on the records in its topics.
	Import(ctx context.Context, queue string, fill func(dst *meta.Store) error) error
	Close()
}
