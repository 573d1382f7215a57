package queue_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// killDuring runs a handler until kill is closed, or for a time, and goes on as after kill -9 at that moment.
func (r *queueRig) killDuring(
	c stream.QueueConfig, d time.Duration, kill <-chan struct{}, fn func(context.Context, *stream.Delivery) error,
) {
	c.DrainTimeout = time.Nanosecond
	stop := r.run(r.queue(c), fn)
	select {
	case <-kill:
	case <-time.After(d):
	}
	r.powerCut()
	_ = stop()
}

func sleepWithin(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Healthy jobs that two kills have made poison candidates do not stall the queue.
func TestQueueOutlastsTwoKills(t *testing.T) {
	kit.Slow(t)
	withQueueRig(t, 200, func(t *testing.T, r *queueRig) {
		c := stream.QueueConfig{Workers: 100}
		handler := func(ctx context.Context, _ *stream.Delivery) error { return sleepWithin(ctx, 30*time.Second) }
		r.killDuring(c, 5*time.Second, nil, handler)
		r.killDuring(c, 5*time.Second, nil, handler)

		defer r.run(r.queue(c), handler)()
		r.counts(100, 100, 0, 0)
		time.Sleep(2*time.Minute + time.Second)
		r.counts(0, 0, 0, 0)
	})
}

// A job that kills the process becomes dead and its neighbours do not, however few attempts there are.
func TestQueueIsolatesJobThatKills(t *testing.T) {
	kit.Slow(t)
	for _, c := range []struct{ workers, attempts, mostKills int }{{1, 1, 3}, {3, 2, 5}, {40, 1, 7}, {40, 10, 10}} {
		withQueueRig(t, 100, func(t *testing.T, r *queueRig) {
			config := stream.QueueConfig{Workers: c.workers, MaxAttempts: c.attempts}
			kills := -1
			for m := (stream.QueueMetrics{}); kills < 0 || m.Ready+m.InWork > 0; m = r.metrics() {
				kill := make(chan struct{})
				r.killDuring(config, time.Hour, kill, func(ctx context.Context, d *stream.Delivery) error {
					if d.Offset == 37 && sleepWithin(ctx, time.Second) == nil {
						close(kill)
					}
					return sleepWithin(ctx, 10*time.Second)
				})
				kills++
				if kills > c.mostKills {
					t.Fatalf("%+v: %d kills", c, kills)
				}
			}
			r.jobs(stream.JobFilter{}, "37 dead")
			reason := "the process crashed while only this record was in work"
			if r.worker != nil {
				reason = "the lease ran out"
			}
			r.jobs(stream.JobFilter{Error: reason}, "37 dead")
		})
	}
}

// A long job that outlives many kills runs beside the others until its last attempt.
func TestQueueRunsOnePoisonCandidateBesideOthers(t *testing.T) {
	kit.Slow(t)
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		c := stream.QueueConfig{MaxAttempts: 5}
		for attempt := 1; attempt <= 4; attempt++ {
			r.fill(rig.Jobs0, attempt, attempt+1)
			q := r.queue(c)
			r.ok(q.Accept(r.ctx, r.receive(q, 0, fmt.Sprintf("0#%d %[1]d#1", attempt))[1]))
			r.powerCut()
		}
		r.fill(rig.Jobs0, 5, 6)
		q := r.queue(c)
		alone := r.receive(q, 0, "0#5")
		r.receive(q, 0, "")
		if r.worker == nil { // a worker's trial holds up only that worker
			r.explains("runs alone")
		}
		r.ok(q.Accept(r.ctx, alone...))
		r.receive(q, 0, "5#1")
	})
}

// A kill while Run is stopping uses no attempt and casts no suspicion.
func TestQueueKilledDuringItsDrain(t *testing.T) {
	withEngineRig(t, crashesWithTheEngine, 1, func(t *testing.T, r *queueRig) {
		r.enqueue("", "1", stream.JobID("in the table"))
		c := stream.QueueConfig{Workers: 2, MaxAttempts: 1}
		for range 3 {
			stop := r.run(r.queue(c), func(ctx context.Context, _ *stream.Delivery) error { return sleepWithin(ctx, time.Hour) })
			var stopping sync.WaitGroup
			stopping.Go(func() { _ = stop() })
			time.Sleep(10 * time.Second)
			image := r.sim.Cut(vfs.Cut{})
			stopping.Wait()
			r.restartOn(image)
		}
		r.receive(r.queue(c), 0, "0#1 1#1")
	})
}

// A handler that ignores its context costs one worker and is reported. What it returns in the end counts.
func TestQueueHandlerOverruns(t *testing.T) {
	withQueueRig(t, 3, func(t *testing.T, r *queueRig) {
		var logged bytes.Buffer
		r.o.Logger = slog.New(slog.NewTextHandler(&logged, nil))
		r.restart()
		var starts atomic.Int64
		free := make(chan struct{})
		q := r.queue(stream.QueueConfig{Workers: 8, MaxRunTime: time.Minute})
		defer r.run(q, func(_ context.Context, d *stream.Delivery) error {
			starts.Add(1)
			switch d.Offset {
			case 0:
				<-free
			case 1:
				time.Sleep(time.Minute + 2*time.Second)
			}
			return nil
		})()

		time.Sleep(time.Hour)
		m := r.metrics()
		kit.Eq(t, "starts, in work, overrunning, overruns, accepted",
			[]int64{starts.Load(), m.InWork, m.Overrunning, m.Overruns, m.Accepted}, []int64{3, 1, 1, 2, 2})
		r.explains("the handler of offset 0 has run for 1h0m0s, longer than MaxRunTime")
		kit.Eq(t, "log lines", strings.Count(logged.String(), "has not returned within MaxRunTime"), 2)
		close(free)
		synctest.Wait()
		r.jobs(stream.JobFilter{})
	})
}

// logTo restarts the engine with a logger, and returns what that has written so far.
func (r *queueRig) logTo() (logged func() string) {
	var text bytes.Buffer
	r.o.Logger = slog.New(slog.NewTextHandler(&text, &slog.HandlerOptions{Level: slog.LevelWarn}))
	r.restart()
	return func() string {
		synctest.Wait()
		return text.String()
	}
}

// A handler that returns when its context ends has failed its attempt. It is not logged as one that goes on.
func TestQueueHandlerObeysMaxRunTime(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		logged := r.logTo()
		q := r.queue(stream.QueueConfig{MaxRunTime: time.Minute, Backoff: func(int) time.Duration { return time.Hour }})
		defer r.run(q, func(ctx context.Context, _ *stream.Delivery) error {
			<-ctx.Done()
			time.Sleep(20 * time.Millisecond) // it cleans up
			return ctx.Err()
		})()
		time.Sleep(2 * time.Minute)
		r.jobs(stream.JobFilter{Error: "took longer than MaxRunTime"}, "0 retrying")
		kit.Eq(t, "log", logged(), "")
	})
}

// NewQueue warns of a topic that does not exist, and of the settings in which it differs from the workers of an open queue.
func TestNewQueueWarns(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "dead", 1)
		logged := r.logTo()
		r.ok(r.queue(stream.QueueConfig{PerKey: 5}).Close(r.ctx))
		r.queue(stream.QueueConfig{PerKey: 1})
		r.queue(stream.QueueConfig{PerKey: 1, Workers: 3, MaxRunTime: time.Minute})
		kit.Eq(t, "log", logged(), "")

		r.queue(stream.QueueConfig{
			Topics: []string{"jobs", "jbos"}, MaxAttempts: 3, Lease: time.Hour, DeadLetter: "dead", DedupWindow: time.Second,
			KeepDead: time.Minute,
		})
		kit.Contains(t, logged(), `does not exist; the queue waits for it" queue=q topic=jbos`,
			`queue=q changes="Lease from 30s to 1h0m0s, DeadLetter from none to dead, DedupWindow from 0s to 1s"`,
			`queue=q settings="MaxAttempts is 10 and not 3, PerKey is 1 and not 0, KeepDead is 0s and not 1m0s"`)
		kit.Eq(t, "lines", strings.Count(logged(), "\n"), 3)
	})
}

// A job that hangs for good uses an attempt at each stop, so it ends dead.
func TestQueueCountsTheAttemptOfAHandlerThatHangs(t *testing.T) {
	kit.Slow(t)
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		free := make(chan struct{})
		defer close(free)
		for range 2 {
			q := r.queue(stream.QueueConfig{MaxAttempts: 2, MaxRunTime: time.Minute})
			stop := r.run(q, func(context.Context, *stream.Delivery) error {
				<-free
				return nil
			})
			time.Sleep(time.Hour)
			kit.Is(r.t, stop(), context.Canceled)
		}
		r.dead("0#2 the handler took longer than MaxRunTime, 1m0s")
	})
}

// Snooze uses no attempt. RetryAfter does, and keeps its error.
func TestQueueSnoozeAndRetryAfter(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		errBusy := errors.New("busy")
		results := []error{
			stream.Snooze(time.Hour), fmt.Errorf("not now: %w", stream.Snooze(-1)), stream.RetryAfter(time.Minute, errBusy),
			stream.Snooze(time.Hour), stream.RetryAfter(time.Second, nil),
		}
		kit.Is(r.t, results[2], errBusy)
		began := time.Now()
		var got []string
		stop := r.run(r.queue(stream.QueueConfig{MaxAttempts: 2}), func(_ context.Context, d *stream.Delivery) error {
			got = append(got, fmt.Sprint(d.Attempt, " at ", time.Since(began)))
			return results[len(got)-1]
		})
		time.Sleep(90 * time.Minute)
		for job := range r.jobsOf("q").List(r.ctx, stream.JobFilter{}) {
			kit.Eq(t, "job", fmt.Sprintln(job.State, job.Attempts, job.LastError, job.Due.Sub(began)),
				"retrying 1 busy 2h1m0s\n")
		}
		time.Sleep(time.Hour)
		kit.Is(r.t, stop(), context.Canceled)
		kit.Eq(t, "attempts", got, []string{"1 at 0s", "1 at 1h0m0s", "1 at 1h0m0s", "2 at 1h1m0s", "2 at 2h1m0s"})
		kit.Eq(t, "snoozed", r.metrics().Snoozed, 3)
		r.dead("0#2 retry after 1s")
	})
}

// The jobs of a key start in order, one at a time. A retry keeps its place, also over a crash; a death frees it.
func TestQueuePerKey(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		for _, job := range []string{"a1", "a2", "b1", "a3", "b2"} {
			r.enqueue(job[:1], job)
		}
		r.enqueue("", "x")
		r.enqueue("", "y")
		c := stream.QueueConfig{PerKey: 1}
		q := r.queue(c)
		ds := r.receive(q, 0, "a1#1 b1#1 x#1 y#1")
		r.explains("3 held behind earlier jobs of their keys (PerKey is 1)")
		r.ok(errors.Join(q.Release(r.ctx, time.Minute, ds[0]), q.Reject(r.ctx, nil, ds[1]), q.Accept(r.ctx, ds[2:]...)))
		r.receive(q, 0, "b2#1")

		r.powerCut()
		q = r.queue(c)
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "b2#2")...))
		r.jobs(stream.JobFilter{Key: []byte("a")}, "a1 retrying", "a2 held", "a3 held")
		r.ok(q.Accept(r.ctx, r.receiveWithin(2*time.Minute, q, 0, "a1#2")...))
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "a2#1")...))
		r.receive(q, 0, "a3#1")
	})
}

// A job that is due later holds up none of its key. Once it is due, it goes before later ones that have not started.
func TestQueuePerKeyWithDueTimes(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("a", "later", in(time.Minute))
		r.enqueue("a", "1")
		r.enqueue("a", "2")
		q := r.queue(stream.QueueConfig{PerKey: 1})
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "1#1")...))
		r.jobs(stream.JobFilter{}, "later scheduled", "2 ready")
		time.Sleep(time.Hour)
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "later#1")...))
		r.receive(q, 0, "2#1")
	})
}

// A new PerKey applies to the jobs that are open.
func TestQueuePerKeyChanges(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		for i := range 4 {
			r.enqueue("a", fmt.Sprint(i))
		}
		q := r.queue(stream.QueueConfig{})
		r.ok(q.Release(r.ctx, time.Minute, r.receive(q, 2, "0#1 1#1")...))
		for _, step := range []struct {
			perKey int
			want   string
		}{
			{1, "retrying held held held"}, {3, "retrying retrying ready held"}, {2, "retrying retrying held held"},
			{0, "retrying retrying ready ready"}, {1, "retrying held held held"},
		} {
			r.ok(q.Close(r.ctx))
			r.powerCut()
			q = r.queue(stream.QueueConfig{PerKey: step.perKey})
			var want []string
			for i, state := range strings.Fields(step.want) {
				want = append(want, fmt.Sprint(i, " ", state))
			}
			r.jobs(stream.JobFilter{}, want...)
			time.Sleep(time.Second)
		}
	})
}

// A lower PerKey also takes places from jobs that have started, and whose due time is ahead again after a step of the clock.
func TestQueuePerKeyFallsAfterAStepOfTheClock(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("a", "0", in(time.Second))
		r.enqueue("a", "1", in(time.Second))
		time.Sleep(time.Minute)
		q := r.queue(stream.QueueConfig{PerKey: 2})
		r.ok(q.Release(r.ctx, 0, r.receive(q, 2, "0#1 1#1")...))
		r.skew.Store(int64(-time.Hour))
		r.ok(q.Close(r.ctx))

		q = r.queue(stream.QueueConfig{PerKey: 1})
		r.receive(q, 0, "0#2")
		time.Sleep(time.Second)
		r.receive(q, 0, "")
	})
}

// A first PerKey keeps the order between plain jobs that were in work, and later ones that have an id.
func TestQueueFirstPerKeyKeepsTheOrder(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("a", "0")
		r.enqueue("a", "1")
		r.enqueue("a", "2")
		r.enqueue("a", "3", stream.JobID("x"))
		r.receive(r.queue(stream.QueueConfig{}), 4, "0#1 1#1 2#1 3#1")
		r.powerCut()
		r.receive(r.queue(stream.QueueConfig{PerKey: 2}), 0, "0#2 1#2")
	})
}

// The same holds for plain jobs that were given back without an attempt.
func TestQueueFirstPerKeyKeepsTheOrderOfReturnedJobs(t *testing.T) {
	for _, restart := range []bool{false, true} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			r.enqueue("a", "0")
			r.enqueue("a", "1")
			r.enqueue("a", "2", stream.JobID("x"))
			q := r.queue(stream.QueueConfig{})
			r.ok(q.Release(r.ctx, 0, r.receive(q, 3, "0#1 1#1 2#1")[2]))
			r.ok(q.Close(r.ctx))
			if restart {
				r.powerCut()
			}
			r.receive(r.queue(stream.QueueConfig{PerKey: 1}), 0, "0#1")
		})
	}
}

// A key with many jobs delays no other, even with one worker.
func TestQueueBusyKeyDelaysNoOther(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		const many = 3000
		records := make([]stream.Record, many+1)
		for i := range records {
			records[i] = stream.Record{Topic: "jobs", Key: []byte("busy")}
		}
		records[many].Key = []byte("other")
		kit.Must(r.producer().ProduceAll(r.ctx, records, nil))(t)
		q := r.queue(stream.QueueConfig{PerKey: 1})
		first := r.receive(q, 1, "#1")
		kit.Eq(t, "second job", kit.Must(q.Receive(r.ctx, 1))(t)[0].Offset, many)

		r.enqueue("third", "")
		r.ok(q.Accept(r.ctx, first...))
		for _, want := range []int64{1, many + 1, 2, 3} {
			ds := r.receive(q, 1, "#1")
			kit.Eq(t, "offset", ds[0].Offset, want)
			r.ok(q.Accept(r.ctx, ds...))
		}
	})
}

func TestQueueRate(t *testing.T) {
	for _, c := range []struct {
		rate float64
		want int64
	}{{0.5, 1}, {10, 11}, {500, 526}} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			var starts atomic.Int64
			defer r.run(r.queue(stream.QueueConfig{Workers: 50, Rate: c.rate}), func(context.Context, *stream.Delivery) error {
				starts.Add(1)
				return nil
			})()
			time.Sleep(time.Minute) // idle workers save up no starts
			r.fill(rig.Jobs0, 0, 600)
			time.Sleep(1050*time.Millisecond + time.Microsecond)
			kit.Eq(t, fmt.Sprint("starts at ", c.rate), starts.Load(), c.want)
			r.explains("no faster than QueueConfig.Rate")
		})
	}
}

// A job that reaches no caller uses up no start.
func TestQueueRateCountsOnlyDeliveries(t *testing.T) {
	const syncTime = 100 * time.Millisecond
	mishaps := map[string]func(r *queueRig, q stream.Queue){
		"the caller gives up": func(r *queueRig, q stream.Queue) { r.receiveWithin(syncTime/2, q, 1, "") },
		"the job is cancelled": func(r *queueRig, q stream.Queue) {
			time.AfterFunc(syncTime/2, func() { r.cancel(stream.JobFilter{ID: "first"}, 1) })
		},
	}
	for name, mishap := range mishaps {
		t.Run(name, func(t *testing.T) {
			withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
				q := r.queue(stream.QueueConfig{Rate: 1.0 / 3600})
				r.enqueue("", "1", stream.JobID("first"))
				r.enqueue("", "2")
				defer r.slowSyncs(syncTime)()

				mishap(r, q)
				ctx, cancel := context.WithTimeout(r.ctx, time.Second)
				defer cancel()
				kit.Eq(t, "deliveries", len(kit.Must(q.Receive(ctx, 2))(t)), 1)
				r.receiveWithin(59*time.Minute, q, 1, "")
			})
		})
	}
}

// A worker's call to its keeper waits for a minute. A job that is being stored at its end is delivered, since its start has
// been counted. At one job a minute, that is when each job starts.
func TestRatePerKeyLosesNoStartAtTheEndOfAWait(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		const syncTime = 100 * time.Millisecond
		q := r.queue(stream.QueueConfig{RatePerKey: 1.0 / 3600})
		r.enqueue("key", "1", stream.NotBefore(time.Now().Add(time.Minute-syncTime/2)))
		defer r.slowSyncs(syncTime)()
		r.receiveWithin(time.Minute+time.Second, q, 1, "1#1")
	})
}

func TestQueuePrioritize(t *testing.T) {
	withQueueRig(t, 3, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "urgent", 1)
		r.fill(rig.TP("urgent", 0), 10, 12)
		q := r.queue(stream.QueueConfig{Topics: []string{"urgent", "jobs"}, Prioritize: true})
		r.receive(q, 3, "10#1 11#1 0#1")
		r.fill(rig.TP("urgent", 0), 12, 13)
		r.receive(q, 0, "12#1 1#1 2#1")
	})
}

// KeepDead counts from the death, also while the queue is not open.
func TestQueueKeepDead(t *testing.T) {
	withQueueRig(t, 2, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{KeepDead: time.Hour})
		for _, want := range []string{"0#1", "1#1"} {
			r.ok(q.Reject(r.ctx, nil, r.receive(q, 1, want)...))
			time.Sleep(40 * time.Minute)
		}
		r.powerCut()
		r.dead("1#1 rejected")
		kit.Eq(t, "dismissed after the restart", r.metrics().Dismissed, 0)
		time.Sleep(21 * time.Minute)
		r.dead()
	})
}

// A program that changes from a group to a queue starts where the group was, under the same name or another.
func TestQueueFromGroup(t *testing.T) {
	for _, group := range []string{"q", "old"} {
		withQueueRig(t, 4, func(t *testing.T, r *queueRig) {
			r.ok(r.admin().SetOffsets(r.ctx, group, stream.Offsets{rig.Jobs0: {Offset: 2}}))
			member := rig.NewConsumer(t, r.direct(), stream.ConsumerConfig{Group: group, Topics: []string{"jobs"}})
			c := stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, FromGroup: group}
			_, err := r.client().NewQueue(r.ctx, c)
			kit.Is(r.t, err, stream.ErrGroupNotEmpty)
			r.ok(member.Close(r.ctx))

			r.afterEachCut(func() { r.queue(c) }, func() {
				reader := kit.Must(r.client().Admin().Groups(r.ctx, group))(t)[0]
				kit.Eq(t, "the topic has its reader at", reader.Offsets[rig.Jobs0].Offset, 2)
				q := r.queue(c)
				r.ok(q.Accept(r.ctx, r.receive(q, 0, "2#1 3#1")...))
			})
			r.receive(r.queue(c), 0, "")
			kit.Eq(t, "groups", len(kit.Must(r.client().Admin().Groups(r.ctx))(t)), map[string]int{"q": 1, "old": 2}[group])
			r.receive(r.queue(stream.QueueConfig{Group: "new", FromGroup: "none"}), 1, "0#1")
		})
	}
}

// No job waits for a handler that hangs: neither to run alone, nor because that one runs alone.
func TestQueueOutlastsAHangingPoisonCandidate(t *testing.T) {
	withEngineRig(t, crashesWithTheEngine, 2, func(t *testing.T, r *queueRig) {
		c := stream.QueueConfig{Workers: 3, MaxAttempts: 2, MaxRunTime: time.Minute}
		r.receive(r.queue(c), 1, "0#1")
		r.powerCut()
		r.receive(r.queue(c), 2, "0#2 1#1")
		r.powerCut()
		r.receive(r.queue(c), 0, "0#3")
		r.powerCut()
		r.runNow(stream.JobFilter{All: true}, 1)
		r.receive(r.queue(c), 2, "1#2 0#1")
		r.powerCut()

		r.fill(rig.Jobs0, 2, 3)
		free := make(chan struct{})
		defer r.run(r.queue(c), func(_ context.Context, d *stream.Delivery) error {
			if d.Offset == 1 {
				<-free
			}
			return nil
		})()
		defer close(free)
		r.explains("runs alone")
		time.Sleep(2 * time.Minute)
		r.jobs(stream.JobFilter{}, "1 in-work")
	})
}

// A running job keeps its place although its record has left the log.
func TestQueuePerKeyWithRemovedRecord(t *testing.T) {
	withRunnelRig(t, removesRecords, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("a", "1")
		r.enqueue("a", "2")
		q := r.queue(stream.QueueConfig{PerKey: 1})
		ds := r.receive(q, 0, "1#1")
		r.ok(r.eng.Admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.Jobs0: 1}))
		r.receive(q, 0, "")
		r.jobs(stream.JobFilter{}, "2 held")
		r.ok(q.Release(r.ctx, 0, ds...))
		r.receive(q, 0, "2#1")
		kit.Eq(t, "removed", r.removedRecords(), 1)
	})
}

// The order of a key does not depend on how many jobs come due at once.
func TestQueuePerKeyAfterALongStop(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("a", "first", in(3*time.Minute))
		r.enqueue("a", "second", in(time.Minute))
		other := stream.Record{Topic: "jobs", Key: []byte("b"), Headers: []stream.Header{in(2 * time.Minute)}}
		kit.Must(r.producer().ProduceAll(r.ctx, slices.Repeat([]stream.Record{other}, 5000), nil))(t)
		c := stream.QueueConfig{PerKey: 1}
		r.receive(r.queue(c), 0, "")
		r.ok(r.close())
		time.Sleep(time.Hour)
		r.start()
		for _, d := range kit.Must(r.queue(c).Receive(r.ctx, 2))(t) {
			if string(d.Value) == "second" {
				t.Error("the second job of its key has started first")
			}
		}
	})
}
