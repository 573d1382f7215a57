package cron

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/stream"
)

// probe finds the backend behind a client, however that is wrapped.
type probe struct {
	found atomic.Pointer[backend.Finder] // nil until a producer has been opened, and for a cluster's client that uses no keeper
}

// newProducer opens a producer, and notes which backend has answered.
func (p *probe) newProducer(ctx context.Context, c stream.Client, config stream.ProducerConfig, turns *bound.Turns) (stream.Producer, error) {
	config.FailWhenFull = true // a tick is tried again when its turn has come, and later ticks merge with it meanwhile
	ctx = bound.Terms{Turns: turns}.Mark(ctx)
	return c.NewProducer(backend.WithProbe(ctx, func(finder backend.Finder) { p.found.Store(&finder) }), config)
}

func (p *probe) backend() backend.Finder { return *cmp.Or(p.found.Load(), new(backend.Finder)) }

// inVirtualTime reports whether streamtest runs the engine in virtual time.
func (p *probe) inVirtualTime() bool {
	local, ok := p.backend().(backend.Local)
	return ok && local.InVirtualTime()
}

// checkSupport returns an error if the job needs a backend, and there is none.
func (p *probe) checkSupport(job Job) error {
	if job.SkipIfOpen && p.backend() == nil {
		return fmt.Errorf("%w: on a cluster, SkipIfOpen needs a client that has opened a queue with a keeper, or cluster.Options.FullQueues",
			stream.ErrUnsupported)
	}
	return nil
}

// reasonToSkip says why a tick is not to be enqueued, or returns "". last is the job's last enqueued tick, or 0.
func (p *probe) reasonToSkip(ctx context.Context, job Job, scheduler string, last, tick, now int64) (string, error) {
	if job.isTooLate(tick, now) {
		return "it is later than MaxLateness", nil
	}
	if err := p.checkSupport(job); err != nil || !job.SkipIfOpen || last == 0 {
		return "", err
	}
	queue, state, err := p.backend().FindOpenJob(ctx, job.Topic, job.id(scheduler, last))
	if queue == "" {
		return "", err
	}
	return fmt.Sprintf("the last one is %s in the queue %q", state, queue), nil
}
