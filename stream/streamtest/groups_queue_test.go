package streamtest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// jobRecord returns a record for the topic "in". It has no key if key is "".
func jobRecord(key, value string, headers ...stream.Header) stream.Record {
	r := stream.Record{Topic: "in", Value: []byte(value), Headers: headers}
	if key != "" {
		r.Key = []byte(key)
	}
	return r
}

func dueIn(d time.Duration) stream.Header { return stream.NotBefore(time.Now().Add(d)) }

// openQueue opens the queue "q" on the topic "in".
func (f *fixture) openQueue(c stream.Client, config stream.QueueConfig) stream.Queue {
	config.Group = "q"
	config.Topics = append(config.Topics, "in")
	return kit.Must(c.NewQueue(f.ctx, config))(f)
}

// work runs fn for the jobs of q until stop is called.
func (f *fixture) work(q stream.Queue, fn func(*stream.Delivery) error) (stop func()) {
	return streamtest.Go(f, func(ctx context.Context) error {
		return q.Run(ctx, func(_ context.Context, d *stream.Delivery) error { return fn(d) })
	})
}

func accept(*stream.Delivery) error { return nil }

func (f *fixture) isBehind(want string) {
	f.Helper()
	failsWith(f, want, func(t testing.TB) { streamtest.WaitCaughtUp(t, f.eng, "q") })
}

// A scheduled job is a backlog from its due time on, also in a paused queue.
func TestWaitCaughtUpWithScheduledJobs(t *testing.T) {
	virtually(t, func(f *fixture) {
		began := time.Now()
		streamtest.ProduceRecords(f, f.eng, "in", jobRecord("", "later", dueIn(time.Hour)))
		f.work(f.queue(), accept)
		f.ok(f.eng.Jobs("q").Pause(f.ctx))
		streamtest.WaitCaughtUp(f, f.eng, "q")
		kit.Eq(f, "it has not waited for the job", time.Since(began) < time.Second, true)

		time.Sleep(time.Hour)
		f.isBehind("the queue is paused")
		f.ok(f.eng.Jobs("q").Resume(f.ctx))
		streamtest.WaitCaughtUp(f, f.eng, "q")
		kit.Eq(f, "accepted", f.eng.Metrics().Queues["q"].Accepted, 1)
	})
}

// A job that a step of the clock has made due counts at once, although the queue notices the step later.
func TestWaitCaughtUpAfterAClockStep(t *testing.T) {
	var ahead atomic.Int64
	clock := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		f := newFixture(t, eng)
		streamtest.ProduceRecords(f, eng, "in", jobRecord("", "later", dueIn(time.Hour)))
		f.work(f.queue(), accept)
		streamtest.WaitCaughtUp(f, eng, "q")
		ahead.Store(int64(time.Hour))
		streamtest.WaitCaughtUp(f, eng, "q")
		kit.Eq(f, "accepted", eng.Metrics().Queues["q"].Accepted, 1)
	}, streamtest.WithOptions(stream.Options{WallClock: clock}))
}

// Jobs that snooze or are held are a backlog. Duplicates and cancelled jobs are none.
func TestWaitCaughtUpWithHeldJobs(t *testing.T) {
	virtually(t, func(f *fixture) {
		streamtest.ProduceRecords(f, f.eng, "in",
			jobRecord("ann", "never", stream.JobID("1")), jobRecord("ann", "again", stream.JobID("1")), jobRecord("ann", "held"))
		f.work(f.openQueue(f.eng, stream.QueueConfig{PerKey: 1}), func(d *stream.Delivery) error {
			if string(d.Value) == "never" {
				return stream.Snooze(1000 * time.Hour)
			}
			return nil
		})
		f.isBehind("0 ready, 0 in work, 1 retrying, 1 held")
		kit.Must(f.eng.Jobs("q").Cancel(f.ctx, stream.JobFilter{ID: "1"}))(f)
		streamtest.WaitCaughtUp(f, f.eng, "q")
		kit.Eq(f, "accepted", f.eng.Metrics().Queues["q"].Accepted, 1)
	})
}
