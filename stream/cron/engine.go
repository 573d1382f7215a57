package cron

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// localEngine is the engine behind a client, however that is wrapped. It is known once a producer has been opened, and
// stays nil on a cluster.
type localEngine struct {
	found atomic.Pointer[stream.Engine]
}

// newProducer opens a producer, and notes which engine has answered.
func (l *localEngine) newProducer(ctx context.Context, c stream.Client, config stream.ProducerConfig) (stream.Producer, error) {
	return c.NewProducer(client.WithProbe(ctx, l.found.Store), config)
}

// inVirtualTime reports whether streamtest runs the engine in virtual time.
func (l *localEngine) inVirtualTime() bool {
	eng := l.found.Load()
	return eng != nil && internals.Broker(eng).Injection.VirtualTime.Load()
}

// checkSupport returns an error if the job needs an engine, and there is none.
func (l *localEngine) checkSupport(job Job) error {
	if job.SkipIfOpen && l.found.Load() == nil {
		return fmt.Errorf("%w: SkipIfOpen needs an engine in this process", stream.ErrUnsupported)
	}
	return nil
}

// reasonToSkip says why a tick is not to be enqueued, or returns "". last is the job's last enqueued tick, or 0.
func (l *localEngine) reasonToSkip(ctx context.Context, job Job, scheduler string, last, tick, now int64) (string, error) {
	if job.isTooLate(tick, now) {
		return "it is later than MaxLateness", nil
	}
	if err := l.checkSupport(job); err != nil || !job.SkipIfOpen || last == 0 {
		return "", err
	}
	eng := l.found.Load()
	for _, q := range internals.Broker(eng).Queues().QueuesOf(job.Topic) {
		found, err := eng.Jobs(q.Name()).Get(ctx, job.id(scheduler, last))
		switch {
		case errors.Is(err, stream.ErrUnknownJob), errors.Is(err, stream.ErrUnknownGroup): // finished, or the queue is gone
		case err != nil:
			return "", err
		case found.Ended.IsZero():
			return fmt.Sprintf("the last one is %v in the queue %q", found.State, q.Name()), nil
		}
	}
	return "", nil
}
