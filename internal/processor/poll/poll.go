// Package poll has what the readers of a processor's inputs, state and lookups share: their settings, and how they wait.
package poll

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

const (
	// A poll that has only passed markers and aborted records does not return. So a reader that wants to reach some offset waits
	// for FirstWait, then looks at its position, and waits twice as long each time, up to LongestCheck.
	FirstWait    = time.Millisecond
	LongestCheck = time.Second
	// LongestWait is how long a reader waits if it expects nothing. It bounds the effect of a wall clock that jumps.
	LongestWait = 5 * time.Minute

	// Patience is how long a partition may be behind its end and yield nothing, before it counts as holding the processor. It is longer
	// than the time after which an engine syncs a record.
	Patience = 2 * time.Second
	// HoldWarning is how long a partition holds the processor before that is logged.
	HoldWarning = 10 * time.Second

	// MaxRecords and MaxBytes limit what a consumer's poll returns.
	MaxRecords = 10_000
	MaxBytes   = 4 << 20
)

// Config configures a consumer without a group. Its MaxWait is long, so that a poll is ended by its context.
func Config() stream.ConsumerConfig {
	return stream.ConsumerConfig{Reset: stream.ResetNone, Isolation: stream.ReadCommitted, MaxWait: LongestWait, MaxBytes: MaxBytes}
}

// For polls for up to wait.
func For(ctx context.Context, c stream.Consumer, max int, wait time.Duration) ([]stream.Record, error) {
	limited, cancel := client.LimitPoll(ctx, c, wait)
	defer cancel()
	records, err := c.Poll(limited, max)
	if ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
		return nil, nil
	}
	return records, err
}

// StopTimeout limits each thing that a processor still does after its context has ended: the last commit, and closing its clients.
const StopTimeout = 10 * time.Second

// Close closes a producer or a consumer. Its error does not matter, because neither has anything left to commit.
func Close(c interface{ Close(context.Context) error }) {
	ctx, cancel := context.WithTimeout(context.Background(), StopTimeout)
	defer cancel()
	_ = c.Close(ctx)
}

// Partitions returns the partitions of a topic that has count of them.
func Partitions(topic string, count int) []stream.TopicPartition {
	tps := make([]stream.TopicPartition, count)
	for i := range tps {
		tps[i] = stream.TopicPartition{Topic: topic, Partition: int32(i)}
	}
	return tps
}
