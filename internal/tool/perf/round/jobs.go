package round

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
)

// This file has the workers of a queue. A job counts as delivered when its first attempt starts.

func (r *round) openQueue(ctx context.Context, t *topic, g *group) error {
	config := stream.QueueConfig{Group: g.name, Topics: []string{t.name}, Workers: r.Workload.Workers, PerKey: r.Workload.PerKey}
	q, err := r.client.NewQueue(ctx, config)
	if err != nil {
		return err
	}
	g.queues = append(g.queues, q)
	m := r.meters.pick()
	r.running.Go(func() {
		if chans.Await(ctx, r.mayRead.c) != nil {
			return
		}
		err := q.Run(ctx, func(_ context.Context, d *stream.Delivery) error { return r.runJob(ctx, d, g, m) })
		r.fail(fmt.Errorf("running the queue %s: %w", g.name, err))
	})
	return nil
}

var errPlanned = errors.New("the job is among those of --fail-share")

// runJob is the handler. The same jobs fail on each target.
func (r *round) runJob(ctx context.Context, d *stream.Delivery, g *group, m *meter) error {
	s, _ := stampOf(d.Value) // the ledger refuses a record without one
	if d.Attempt > 1 && g.retries.take(s) {
		r.work(ctx)
		return nil
	}
	fails := float64(s.hash()>>11) < r.Workload.FailShare*(1<<53) && !chans.IsClosed(r.hurry.c)
	if fails { // before the ledger counts the job, after which the round may end
		g.retries.expect(s)
	}
	if r.receive(ctx, []stream.Record{d.Record}, g, m) != nil {
		return nil // the error ends the round
	}
	r.noteWait(d.Key, s)
	r.work(ctx)
	if fails {
		return errPlanned
	}
	return nil
}

// noteWait keeps the waits of the hottest skewed key, which is 0, apart from those of the others.
func (r *round) noteWait(key []byte, s stamp) {
	switch {
	case r.Workload.PerKey == 0 || r.Workload.Keys != workload.SkewedKeys || len(key) != keySize || !r.isMeasured(s.due):
	case binary.BigEndian.Uint64(key) == 0:
		r.hotWaits.add(r.now() - s.due)
	default:
		r.otherWaits.add(r.now() - s.due)
	}
}

// work takes the time of a job.
func (r *round) work(ctx context.Context) {
	if r.Workload.JobTime == 0 || chans.IsClosed(r.hurry.c) {
		return
	}
	began := r.now()
	chans.SleepUnless(ctx, r.Workload.JobTime, r.hurry.c)
	if took := r.now() - began; took >= r.Workload.JobTime {
		r.jobTimes.add(took)
	}
}

// retries are the jobs that have failed, and have not come again yet.
type retries struct {
	mu      sync.Mutex
	waiting map[stamp]bool
}

func (r *retries) expect(s stamp) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waiting == nil {
		r.waiting = map[stamp]bool{}
	}
	r.waiting[s] = true
}

// take reports whether a job was expected, which it then no longer is.
func (r *retries) take(s stamp) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	wasExpected := r.waiting[s]
	delete(r.waiting, s)
	return wasExpected
}

func (r *retries) count() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return int64(len(r.waiting))
}
