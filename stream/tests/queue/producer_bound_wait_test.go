package queue_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// These are the tests of MaxWait that concern jobs which keep no new job waiting (C8).

// sleepAsTold is a handler that takes as long as its job's value says.
func sleepAsTold(_ context.Context, d *stream.Delivery) error {
	jobTime, err := time.ParseDuration(string(d.Value))
	time.Sleep(jobTime)
	return err
}

// refusedOf enqueues n jobs of 1 ms at once, and returns how many are refused.
func (r *queueRig) refusedOf(n int) (refused int) {
	kit.Advance(untilBoundsAreKnown)
	p := r.failing()
	defer p.Close(r.ctx)
	results := make(chan error, n)
	for range n {
		p.Produce(r.ctx, &stream.Record{Topic: "jobs", Value: []byte("1ms")}, func(_ stream.Receipt, err error) { results <- err })
	}
	for range n {
		if err := <-results; err != nil {
			r.asFull(err)
			refused++
		}
	}
	return refused
}

// A program enqueues before it calls Run, with jobs that are left from its last start.
func TestMaxWaitBeforeRun(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		config := stream.QueueConfig{MaxWait: time.Second, Workers: 1}
		q := r.queue(config)
		stop := r.run(q, sleepAsTold)
		r.ok(errors.Join(r.tryJob("300ms"), r.tryJob("300ms")))
		kit.Is(t, stop(), context.Canceled)
		if r.kind != backendtest.Engine { // a keeper sees only that the worker has stopped asking
			kit.Advance(11 * time.Second)
		}
		kit.Eq(t, "refused after Run", r.refusedOf(20), 0)
		r.ok(q.Close(r.ctx))

		kit.Advance(time.Minute)
		r.ok(r.queue(config).Close(r.ctx))
		kit.Eq(t, "refused beside a queue that is closed", r.refusedOf(20), 0)
		r.restart()
		r.queue(config)
		kit.Eq(t, "refused after a restart", r.refusedOf(20), 0)
	})
}

// One goroutine enqueues a batch, works it off, and goes on with the next.
func TestMaxWaitOfAProgramThatTakesTurns(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q, p := r.queue(stream.QueueConfig{MaxWait: time.Second}), r.producer()
		ctx, cancel := context.WithTimeout(r.ctx, time.Hour)
		defer cancel()
		for range 2 {
			for range 10 {
				kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "jobs"}))(t)
				kit.Advance(200 * time.Millisecond)
			}
			for range 10 {
				jobs := kit.Must(q.Receive(ctx, 1))(t)
				kit.Advance(time.Second)
				r.ok(q.Accept(ctx, jobs...))
			}
		}
	})
}

// Neither one slow job nor those of long ago say how long a burst will wait. Recent ones do.
func TestMaxWaitAfterSlowJobs(t *testing.T) {
	kit.Slow(t)
	for name, c := range map[string]struct {
		slowJobs, quickJobs int
		pause               time.Duration // before each quick job, and before the burst
		isRefused           bool
	}{
		"one, an hour ago":   {1, 0, time.Hour, false},
		"one, just now":      {1, 0, 0, false},
		"one that runs":      {1, 0, -30 * time.Second, false},
		"many, an hour ago":  {8, 0, time.Hour, false},
		"many, then a drip":  {8, 10, time.Minute, false},
		"many, a minute ago": {8, 0, time.Minute, true},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				defer r.run(r.queue(stream.QueueConfig{MaxWait: time.Second, Workers: 8}), sleepAsTold)()
				kit.Advance(untilBoundsAreKnown)
				kit.Must(r.producer().ProduceAll(r.ctx, slices.Repeat([]stream.Record{{Topic: "jobs", Value: []byte("1m")}}, c.slowJobs), nil))(t)
				kit.Advance(time.Minute + c.pause)
				for range c.quickJobs {
					r.ok(r.tryJob("1ms"))
					kit.Advance(c.pause)
				}
				refused := r.refusedOf(100)
				kit.Eq(t, fmt.Sprint("whether some are refused, with ", refused), refused > 0, c.isRefused)
				kit.Advance(time.Minute)
			})
		})
	}
}

// withOtherTopic gives the queue a second topic with 200 jobs, and returns the member that has added it.
func (r *queueRig) withOtherTopic(config stream.QueueConfig) stream.Queue {
	rig.Create(r.t, r.direct(), "other", 1)
	config.Topics = []string{"other"}
	q := r.queue(config)
	kit.Must(r.producer().ProduceAll(r.ctx, slices.Repeat([]stream.Record{{Topic: "other", Value: []byte("200ms")}}, 200), nil))(r.t)
	kit.Advance(time.Minute)
	return q
}

// Jobs that no worker takes neither cause refusals, nor hide an overload.
func TestMaxWaitBesideJobsThatCannotStart(t *testing.T) {
	kit.Slow(t)
	for _, factor := range []float64{0.5, 2} {
		t.Run(fmt.Sprint(factor), func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				o := overload{stream.QueueConfig{Workers: 4, MaxWait: time.Second}, 200 * time.Millisecond, 20, factor}
				r.withOtherTopic(o.config)
				r.checkOverload(o)
			})
		})
	}
}

// Idle workers of one topic do not hide the backlog of another.
func TestMaxWaitBesideWorkersOfAnotherTopic(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		config := stream.QueueConfig{Workers: 1, MaxWait: time.Second}
		other := r.withOtherTopic(config)
		defer r.run(r.queue(config), sleepAsTold)()
		kit.Eq(t, "refused while the other topic has no worker", r.refusedOf(1), 0)

		stop := r.run(other, sleepAsTold)
		kit.Advance(20 * time.Second)
		kit.Eq(t, "refused beside its backlog", r.refusedOf(1), 1)
		kit.Is(t, stop(), context.Canceled)
		kit.Advance(15 * time.Second)
		kit.Eq(t, "refused after its worker has stopped", r.refusedOf(1), 0)
	})
}
