package cron

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// localEngine is the engine behind a client, however that is wrapped. It is known once a producer has been opened, and
// stays nil on a cluster.
type localEngine struct {
	found  atomic.Pointer[stream.Engine]
	remote atomic.Pointer[client.JobFinder] // of a cluster's client with full queues
}

// newProducer opens a producer, and notes which engine has answered.
func (l *localEngine) newProducer(ctx context.Context, c stream.Client, config stream.ProducerConfig) (stream.Producer, error) {
	ctx = client.WithProbe(ctx, l.remote.Store)
	return c.NewProducer(client.WithProbe(ctx, l.found.Store), config)
}

// inVirtualTime reports whether streamtest runs the engine in virtual time.
func (l *localEngine) inVirtualTime() bool {
	eng := l.found.Load()
	return eng != nil && internals.Broker(eng).Injection.VirtualTime.Load()
}

// checkSupport returns an error if the job needs an engine, and there is none.
func (l *localEngine) checkSupport(job Job) error {
	if job.SkipIfOpen && l.found.Load() == nil && l.remote.Load() == nil {
		return fmt.Errorf("%w: SkipIfOpen needs an engine in this process, or cluster.Options.FullQueues", stream.ErrUnsupported)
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
	queue, state, err := l.findOpen(ctx, job.Topic, job.id(scheduler, last))
	if queue == "" {
		return "", err
	}
	return fmt.Sprintf("the last one is %s in the queue %q", state, queue), nil
}

func (l *localEngine) findOpen(ctx context.Context, topic, id string) (queue, state string, err error) {
	if remote := l.remote.Load(); remote != nil {
		return remote.FindOpen(ctx, topic, id)
	}
	return internals.FindOpenJob(ctx, l.found.Load(), topic, id)
}
