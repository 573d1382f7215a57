package move

import (
	"context"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/stream"
)

// Opener is implemented by the stream.Admin of a client that can be the target of a move.
type Opener interface {
	// OpenMove returns a Target that supersedes all earlier ones of the cluster.
	OpenMove(ctx context.Context, c stream.Compression) (Target, error)
}

// Target is what a run needs beyond stream.Client. Append and Scan are called concurrently for different partitions.
type Target interface {
	// Fence makes the partitions refuse the batches of earlier Targets, including those in flight. It may use up offsets.
	Fence(ctx context.Context, tps []stream.TopicPartition) error
	// Append writes an uncompressed batch to a fenced partition, at most once, and returns its first offset. It may
	// change b. After an error the batch may still arrive, and the partition must not be appended to again.
	Append(ctx context.Context, tp stream.TopicPartition, b batch.Batch) (int64, error)
	// Scan visits the records in [from, to), committed or not. A record is valid during its visit.
	Scan(ctx context.Context, tp stream.TopicPartition, from, to int64, visit func(*stream.Record) error) error
	// SetSequences stores the last sequences of named producers.
	SetSequences(ctx context.Context, byName map[string]map[stream.TopicPartition]int64) error
	// CheckQueues returns stream.ErrUnsupported if SetQueueStart cannot work.
	CheckQueues(ctx context.Context) error
	// SetQueueStart sets the offsets at which a queue without workers begins.
	SetQueueStart(ctx context.Context, queue string, o stream.Offsets) error
	Close()
}
