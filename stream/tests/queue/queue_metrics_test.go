package queue_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// readyAfter lets time pass, and then checks OldestReady.
func (r *queueRig) readyAfter(pass time.Duration, what string, want time.Duration) {
	r.t.Helper()
	kit.Advance(pass)
	m := r.allMetrics()
	r.ok(m.Err)
	kit.Eq(r.t, what, m.Queues["q"].OldestReady, want)
}

// restartWatched is watch for the engine's own handlers, and otherwise a plain restart.
func (r *queueRig) restartWatched() (scrape func() stream.Metrics) {
	if r.worker == nil {
		return r.watch(r.sim)
	}
	r.restart()
	return r.allMetrics
}

// A queue whose jobs wait for something other than a worker has no wait, however old they are.
func TestOldestReadyOfAHealthyQueue(t *testing.T) {
	runLong := func(ctx context.Context) error {
		<-ctx.Done()
		return nil
	}
	for name, c := range map[string]struct {
		keys   []string
		due    time.Duration
		handle func(context.Context) error
	}{
		"snoozed":      {keys: []string{""}, handle: func(context.Context) error { return stream.Snooze(time.Hour) }},
		"retrying":     {keys: []string{""}, handle: func(context.Context) error { return errors.New("down") }},
		"running long": {keys: []string{""}, handle: runLong},
		"held":         {keys: []string{"k", "k", "k"}, handle: runLong},
		"scheduled":    {keys: []string{"", "k"}, due: time.Hour, handle: runLong},
		"dead":         {keys: []string{""}, handle: func(context.Context) error { return stream.Reject(errors.New("bad")) }},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				for _, key := range c.keys {
					r.enqueue(key, "job", in(c.due))
				}
				q := r.queue(stream.QueueConfig{
					Workers: 2, PerKey: 1, MaxRunTime: time.Hour, Backoff: func(int) time.Duration { return time.Hour },
				})
				stop := r.run(q, func(ctx context.Context, _ *stream.Delivery) error { return c.handle(ctx) })
				r.readyAfter(25*time.Minute, "wait", 0)
				if c.due == 0 && name != "dead" {
					kit.Eq(t, "age", r.metrics().Oldest, 25*time.Minute)
				}
				kit.Is(r.t, stop(), context.Canceled)
			})
		})
	}
}

// Records that arrive while the only worker is busy count only if they need nothing but a worker.
func TestOldestReadyBehindABusyWorker(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("k", "long")
		q := r.queue(stream.QueueConfig{Workers: 1, PerKey: 1})
		stop := r.run(q, func(ctx context.Context, _ *stream.Delivery) error {
			<-ctx.Done()
			return nil
		})
		synctest.Wait()
		r.enqueue("", "scheduled", in(24*time.Hour))
		r.enqueue("k", "held")
		r.readyAfter(25*time.Minute, "wait of a scheduled and a held job", 0)
		r.enqueue("", "ready")
		r.readyAfter(10*time.Minute, "wait of a ready job", 10*time.Minute)
		kit.Is(r.t, stop(), context.Canceled)
	})
}

// The wait begins when nothing else holds the job back, and goes on while the queue is closed and over a restart.
func TestOldestReadyCountsFromTheEndOfOtherWaits(t *testing.T) {
	for name, makeReadyInAnHour := range map[string]func(*queueRig, stream.Queue){
		"new": func(r *queueRig, _ stream.Queue) {
			time.Sleep(time.Hour)
			r.enqueue("", "a")
		},
		"read ahead": func(r *queueRig, q stream.Queue) {
			time.Sleep(time.Hour)
			r.enqueue("", "a")
			r.jobs(stream.JobFilter{}, "a ready")
		},
		"with an id": func(r *queueRig, q stream.Queue) {
			time.Sleep(time.Hour)
			r.enqueue("", "a", stream.JobID("a"))
			r.jobs(stream.JobFilter{}, "a ready")
		},
		"scheduled": func(r *queueRig, q stream.Queue) {
			r.enqueue("", "a", in(time.Hour))
			r.jobs(stream.JobFilter{}, "a scheduled")
			time.Sleep(time.Hour)
		},
		"retrying": func(r *queueRig, q stream.Queue) {
			r.enqueue("", "a")
			r.ok(q.Release(r.ctx, time.Hour, r.receive(q, 1, "a#1")...))
			time.Sleep(time.Hour)
		},
		"dead": func(r *queueRig, q stream.Queue) {
			r.enqueue("", "a")
			r.ok(q.Reject(r.ctx, nil, r.receive(q, 1, "a#1")...))
			time.Sleep(time.Hour)
			r.runNow(stream.JobFilter{All: true}, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				scrape := r.restartWatched()
				q := r.queue(stream.QueueConfig{})
				makeReadyInAnHour(r, q)
				r.readyAfter(time.Minute, "open", time.Minute)
				r.ok(q.Close(r.ctx))
				r.readyAfter(time.Minute, "closed", 2*time.Minute)
				scrape() // it reads no log
				scrape = r.restartWatched()
				r.readyAfter(time.Minute, "restarted", 3*time.Minute)
				scrape()
				kit.Must(r.queue(stream.QueueConfig{}).Receive(r.ctx, 1))(t)
				r.readyAfter(time.Second, "in work", 0)
			})
		})
	}
}

// In a queue that no program has opened since the start, jobs come due all the same.
func TestOldestReadyOfAClosedQueue(t *testing.T) {
	for name, leave := range map[string]func(*queueRig, stream.Queue){
		"scheduled": func(r *queueRig, q stream.Queue) {
			r.enqueue("", "a", in(time.Hour))
			r.jobs(stream.JobFilter{}, "a scheduled")
		},
		"retrying": func(r *queueRig, q stream.Queue) {
			r.enqueue("", "a")
			r.ok(q.Release(r.ctx, time.Hour, r.receive(q, 1, "a#1")...))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				leave(r, r.queue(stream.QueueConfig{}))
				r.restart()
				r.readyAfter(30*time.Minute, "before its time", 0)
				r.readyAfter(50*time.Minute, "after it", 20*time.Minute)
			})
		})
	}
	for _, key := range []string{"", "k"} {
		t.Run("in work at a crash, with key "+key, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				r.enqueue(key, "a")
				r.receive(r.queue(stream.QueueConfig{PerKey: 1}), 1, "a#1")
				r.powerCut()
				time.Sleep(time.Hour)
				kit.Eq(t, "wait", r.metrics().OldestReady.Truncate(time.Minute), time.Hour) // a worker's lease has taken a little more
			})
		})
	}
	t.Run("held", func(t *testing.T) {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			r.enqueue("k", "a")
			r.enqueue("k", "b")
			q := r.queue(stream.QueueConfig{PerKey: 1})
			r.ok(q.Accept(r.ctx, r.receive(q, 2, "a#1")...))
			r.powerCut()
			r.readyAfter(time.Hour, "wait", time.Hour)
		})
	})
}

// The time for which its key has held a job is no wait for a worker.
func TestOldestReadyLeavesOutTheHold(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		for _, key := range []string{"a", "b", "a", "b"} {
			r.enqueue(key, key)
		}
		q := r.queue(stream.QueueConfig{PerKey: 1, Lease: 24 * time.Hour})
		first := r.receive(q, 4, "a#1 b#1")
		r.readyAfter(time.Hour, "both are held", 0)
		r.ok(q.Accept(r.ctx, first[0]))
		r.readyAfter(time.Minute, "one is ready", time.Minute)
		r.ok(q.Accept(r.ctx, first[1]))
		r.readyAfter(time.Minute, "both are ready", 2*time.Minute)
		r.receive(q, 1, "a#1")
		r.readyAfter(0, "the second is left", time.Minute)
		r.receive(q, 1, "b#1")
		r.readyAfter(time.Minute, "none is left", 0)
	})
}

// The jobs of a paused queue wait for Resume. The gauge has the longest wait of all partitions, and not that of a job
// in work before them.
func TestOldestReadyWithAPauseAndPartitions(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "other", 1)
		q := r.queue(stream.QueueConfig{Topics: []string{"jobs", "other"}, Lease: 24 * time.Hour})
		kit.Must(q.Receive(r.ctx, 1))(t)
		time.Sleep(time.Hour)
		r.fill(rig.Jobs0, 1, 2)
		time.Sleep(time.Minute)
		r.fill(rig.TP("other", 0), 0, 1)
		r.readyAfter(time.Minute, "wait", 2*time.Minute)

		r.ok(r.jobsOf("q").Pause(r.ctx))
		r.readyAfter(time.Minute, "paused", 0)
		r.ok(r.jobsOf("q").Resume(r.ctx))
		r.readyAfter(0, "resumed", 3*time.Minute)

		var text strings.Builder
		r.ok(r.allMetrics().WritePrometheus(&text))
		kit.Contains(t, text.String(), "\nrunnel_queue_oldest_ready_seconds{queue=\"q\"} 180\n")
	})
}

// Behind a large backlog, the gauge tracks the next job as the workers advance, within the error of lag.
func TestOldestReadyOfALargeBacklog(t *testing.T) {
	kit.Slow(t)
	const minutes, perMinute = 40, 2500
	withEngineRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		scrape := r.watch(r.sim)
		q := r.queue(stream.QueueConfig{})
		for i := range minutes {
			r.fill(rig.Jobs0, i*perMinute, (i+1)*perMinute)
			time.Sleep(time.Minute)
		}
		for left := minutes; left >= 0; left-- {
			got, exact := scrape().Queues["q"].OldestReady, time.Duration(left)*time.Minute
			if got < exact || got > exact*3/2 {
				t.Fatalf("the next job has waited %v, and the gauge says %v", exact, got)
			}
			for n := 0; n < perMinute && left > 0; {
				ds := kit.Must(q.Receive(r.ctx, perMinute-n))(t)
				r.ok(q.Accept(r.ctx, ds...))
				n += len(ds)
			}
		}
	})
}

// With many keys whose jobs have been held for long, the gauge stays near the time since the next job's hold ended.
func TestOldestReadyOfManyHeldJobs(t *testing.T) {
	const keys = 300
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		p := r.producer()
		for i := range 2 * keys {
			r.send(p, stream.Record{Key: fmt.Append(nil, i%keys)})
		}
		q := r.queue(stream.QueueConfig{PerKey: 1, Lease: 24 * time.Hour})
		var first []*stream.Delivery
		for len(first) < keys {
			first = append(first, kit.Must(q.Receive(r.ctx, keys))(t)...)
		}
		r.receive(q, 1, "")
		r.readyAfter(5*time.Hour, "all are held", 0)
		for _, d := range first {
			r.ok(q.Accept(r.ctx, d))
			time.Sleep(4 * time.Second)
		}
		for left := keys; left > 0; left-- {
			got, exact := r.metrics().OldestReady, time.Duration(left)*4*time.Second
			if got < exact || got > exact+time.Minute {
				t.Fatalf("the next job has waited %v, and the gauge says %v", exact, got)
			}
			kit.Must(q.Receive(r.ctx, 1))(t)
		}
	})
}

// A queue whose state cannot be read makes the snapshot incomplete, so that its figures of 0 do not look healthy.
func TestMetricsReportAnUnreadableQueue(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "a", in(time.Hour))
		r.queue(stream.QueueConfig{})
		r.jobs(stream.JobFilter{}, "a scheduled")
		id := meta.PartitionID{Topic: kit.Must(internals.Broker(r.eng).Catalog.Topic("jobs"))(t).ID()}
		r.ok(r.close())

		// The store keeps the count of the jobs, and loses the jobs.
		store := kit.Must(meta.Open(meta.Options{FS: r.sim, Dir: "/data/meta"}))(t)
		floor, _, err := store.QueueState(id, "q")
		r.ok(err)
		batch := store.NewBatch()
		jobs := store.NewJobTopic(id.Topic, "q", jobtable.DefaultLimits)
		jobs.Open(0, 0, floor.Jobs).Clear(0)
		kit.Must(batch.StageJobs(jobs))(t)
		batch.SetQueueFloor(id, "q", *floor)
		r.ok(errors.Join(batch.Commit(true), store.Close()))

		r.start()
		m := r.eng.Metrics()
		kit.Is(r.t, m.Err, stream.ErrCorrupt)
		kit.Eq(t, "incomplete", rig.Exposition(t, m)["runnel_metrics_incomplete"], 1)
	})
}
