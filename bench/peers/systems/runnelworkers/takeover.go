package runnelworkers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
)

// Takeover is the script of the rows workers/kill and workers/deploy. It times the jobs of the second instance on Kafka,
// one after the other, while the keeper goes. The instances log to standard error how long the successor reads.
func Takeover(ctx context.Context, r catalog.Row, c store.Config, _ time.Duration) (_ harness.Sample, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.Instances = store.Instances{Count: 2, Workers: 8}
	q := &queue{ctx: ctx, config: c, name: c.Name(), logger: slog.Default()}
	defer func() { err = errors.Join(err, q.Close()) }()
	if err := q.start(q.connect); err != nil {
		return nil, err
	}
	keeper, successor := q.handlers[0], q.handlers[1]
	if err := q.schedule(successor, r.Records, r.Size); err != nil {
		return nil, err
	}

	done := make(chan []byte, 2)
	go successor.work(ctx, func(job []byte) { done <- job })
	if _, err := q.roundTrip(successor, r.Records, done); err != nil {
		return nil, err
	}

	closing, abort := context.WithCancel(ctx)
	defer abort()
	if r.Name == "workers/kill" {
		keeper.cutOff()
		abort()
	}
	var isGone atomic.Bool
	go func() {
		_ = keeper.queue.Close(closing) // after a kill it fails
		isGone.Store(true)
	}()
	var longest time.Duration
	for n, isLast := r.Records+1, false; !isLast; n++ {
		isLast = isGone.Load()
		took, err := q.roundTrip(successor, n, done)
		if err != nil {
			return nil, err
		}
		longest = max(longest, took)
	}

	groups, err := successor.Admin().Groups(ctx, q.name)
	if err != nil {
		return nil, err
	}
	if left := groups[0].Queue.Scheduled; left != int64(r.Records) {
		return nil, fmt.Errorf("%d of %d scheduled jobs are left", left, r.Records)
	}
	return harness.Sample{harness.Slowest: float64(longest), harness.Verified: float64(r.Records)}, nil
}

// schedule enqueues jobs for next month.
func (q *queue) schedule(from *instance, jobs, size int) error {
	due := time.Now().AddDate(0, 1, 0)
	for n := range jobs {
		from.producer.Produce(q.ctx, q.record(n, make([]byte, size), stream.NotBefore(due.Add(time.Duration(n)*time.Second))), nil)
	}
	return from.producer.Flush(q.ctx)
}

// roundTrip enqueues the job with the number n, and waits until it has run.
func (q *queue) roundTrip(from *instance, n int, done <-chan []byte) (time.Duration, error) {
	time.Sleep(5 * time.Millisecond)
	job := strconv.Itoa(n)
	began := time.Now()
	if err := q.enqueue(from, n, []byte(job)); err != nil {
		return 0, err
	}
	select {
	case got := <-done:
		if string(got) != job {
			return 0, fmt.Errorf("job %s has run in the place of job %s", got, job)
		}
		return time.Since(began), nil
	case <-q.ctx.Done():
		return 0, q.ctx.Err()
	}
}
