package processor

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

const (
	// A poll that has only passed markers and aborted records does not return. So a reader that wants to reach some offset waits
	// for firstWait, then looks at its position, and waits twice as long each time, up to longestCheck.
	firstWait    = time.Millisecond
	longestCheck = time.Second
	// longestWait is how long a reader waits if it expects nothing. It bounds the effect of a wall clock that jumps.
	longestWait = 5 * time.Minute

	// maxPoll is the most records that a consumer's poll returns.
	maxPoll   = 10_000
	pollBytes = 4 << 20
)

// readerConfig configures a consumer without a group. Its MaxWait is long, so that a poll is ended by its context.
func readerConfig() stream.ConsumerConfig {
	return stream.ConsumerConfig{Reset: stream.ResetNone, Isolation: stream.ReadCommitted, MaxWait: longestWait, MaxBytes: pollBytes}
}

// newReader opens a consumer of the state or of the lookups.
func (p *Processor) newReader(ctx context.Context, config stream.ConsumerConfig) (stream.Consumer, error) {
	return p.client.NewConsumer(client.ProcessorReader{Name: p.config.Name}.Mark(ctx), config)
}

// pollFor polls for up to wait.
func pollFor(ctx context.Context, c stream.Consumer, max int, wait time.Duration) ([]stream.Record, error) {
	limited, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	records, err := c.Poll(limited, max)
	if ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
		return nil, nil
	}
	return records, err
}

// interrupter lets other goroutines end the wait of one goroutine. An interrupt between two waits ends the second. The zero value
// is ready.
type interrupter struct {
	mu        sync.Mutex
	isPending bool
	cancel    context.CancelFunc // of the running wait
}

func (i *interrupter) interrupt() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.isPending = true
	if i.cancel != nil {
		i.cancel()
	}
}

// during calls wait with a context that interrupt ends. An interrupted wait returns nil.
func (i *interrupter) during(ctx context.Context, wait func(context.Context) error) error {
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	i.mu.Lock()
	i.cancel = cancel
	if i.isPending {
		cancel()
	}
	i.mu.Unlock()

	err := wait(inner)

	i.mu.Lock()
	defer i.mu.Unlock()
	i.cancel = nil
	i.isPending = false
	if ctx.Err() == nil && isAny(err, context.Canceled, context.DeadlineExceeded) { // the wait's own deadline may have come first
		return nil
	}
	return err
}
