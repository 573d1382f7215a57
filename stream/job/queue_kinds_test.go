package job_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The jobs of these kinds have the first byte of their arguments as their key.
var (
	oldKind = job.Kind[string]{Name: "old", Key: func(args string) string { return args[:1] }}
	newKind = job.Kind[string]{Name: "new", Key: oldKind.Key, MaxAttempts: 1}
)

// worker runs a further instance with these kinds. A job takes a second, and is then recorded.
func (r *rig) worker(kinds ...job.Kind[string]) (q *job.Queue, stop func()) {
	q = kit.Must(job.Open(r.Context(), r.client, r.config))(r)
	for _, kind := range kinds {
		kind.Handle(q, r.takeASecond)
	}
	stopRun := streamtest.Go(r, q.Run)
	kit.Advance(0)
	return q, func() {
		stopRun()
		kit.Check(r, q.Close(r.Context()))
	}
}

func (r *rig) takeASecond(_ ctxType, j *textJob) error {
	time.Sleep(time.Second)
	r.record(j.Args)
	return nil
}

func (r *rig) enqueueKind(kind job.Kind[string], ids ...string) {
	for _, id := range ids {
		kit.Must(kind.Enqueue(r.Context(), r.q, id, stream.JobID(id)))(r)
	}
}

func (r *rig) wantExplanation(texts ...string) {
	r.Helper()
	kit.Contains(r, kit.Must(r.client.Admin().Explain(r.Context(), "jobs"))(r)[0].Text, texts...)
}

func TestRollingDeployOfANewKind(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.worker(oldKind)
		r.worker(oldKind, newKind)
		const jobs = 20
		for i := range jobs {
			r.enqueueKind(newKind, fmt.Sprint("new", i))
			r.enqueueKind(oldKind, fmt.Sprint("old", i))
		}
		kit.Advance(time.Second / 2)
		r.wantExplanation("no worker is free")
		kit.Advance(15 * time.Second)
		for i := range jobs {
			r.wantJob(fmt.Sprint("new", i), stream.JobFinished, 1, "")
			r.wantJob(fmt.Sprint("old", i), stream.JobFinished, 1, "")
		}
		info := kit.Must(r.client.Admin().Groups(r.Context(), "jobs"))(r)[0].Queue
		want := [][]string{{"new", "old"}, {"old"}}
		if r.client == r.eng {
			want = want[:1]
		}
		kit.Eq(r, "kinds", slices.SortedFunc(maps.Values(info.Kinds), slices.Compare), want)
	})
}

func TestJobThatWaitsForItsKindHoldsUpOnlyItsKey(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{PerKey: 1}}, func(r *rig) {
		r.enqueueKind(newKind, "a1")
		r.enqueueKind(oldKind, "a2", "b1")
		r.enqueueKind(newKind, "c1")
		r.worker(oldKind)
		kit.Advance(time.Minute)
		r.wantEvents("b1")
		r.wantJob("a1", stream.JobReady, 0, "")
		r.wantExplanation(`no worker runs the kinds ["new"]`)
		r.wantLog(1, "no worker runs this kind", "kind=new")

		r.worker(newKind)
		kit.Advance(time.Minute)
		kit.Eq(r, "jobs", r.count("a1")+r.count("a2")+r.count("c1"), 3)
		kit.Eq(r, "the order of a key", slices.Index(r.events, "a1") < slices.Index(r.events, "a2"), true)
	})
}

func TestJobFailsAfterAnHourWithoutItsKind(t *testing.T) {
	withDaysRig(t, job.Config{}, func(r *rig) {
		r.worker(oldKind)
		r.enqueueKind(newKind, "first")
		kit.Advance(30 * time.Minute)
		r.enqueueKind(newKind, "second")
		kit.Advance(30*time.Minute - 5*time.Second)
		r.wantJob("first", stream.JobReady, 0, "")
		kit.Advance(5 * time.Second)
		r.wantJob("first", stream.JobRetrying, 1, job.ErrUnknownKind.Error())
		kit.Advance(time.Minute) // its next attempts wait only for their backoff
		r.wantJob("first", stream.JobRetrying, 2, "")
		r.wantJob("second", stream.JobReady, 0, "")
		kit.Advance(29 * time.Minute)
		r.wantJob("second", stream.JobRetrying, 1, "")
	})
}

// The hour begins when the last worker of the kind has stopped, or the first worker of all has come.
func TestJobWaitsWhileAWorkerHasItsKind(t *testing.T) {
	withDaysRig(t, job.Config{Queue: stream.QueueConfig{MaxRunTime: day, DrainTimeout: time.Second}}, func(r *rig) {
		r.enqueueKind(newKind, "long", "waiting")
		kit.Advance(2 * time.Hour)
		r.worker(oldKind)
		newKind.Handle(r.q, func(ctx ctxType, _ *textJob) error {
			<-ctx.Done()
			return context.Cause(ctx)
		})
		r.start()
		kit.Advance(150 * time.Minute)
		r.wantJob("waiting", stream.JobReady, 0, "")
		r.wantExplanation(`no worker that runs the kinds ["new"] is free`)
		r.stop()
		kit.Advance(59 * time.Minute)
		r.wantJob("waiting", stream.JobReady, 0, "")
		kit.Advance(time.Minute)
		r.wantJob("waiting", stream.JobRetrying, 1, job.ErrUnknownKind.Error())
	})
}

func TestWhoGetsAJobThatIsSetAside(t *testing.T) {
	kit.Slow(t)
	for name, take := range map[string]func(r *rig, running *job.Queue){
		"a handler that is added to a running queue": func(r *rig, running *job.Queue) { newKind.Handle(running, r.takeASecond) },
		"a worker that names no kinds": func(r *rig, _ *job.Queue) {
			q := kit.Must(r.client.NewQueue(r.Context(), stream.QueueConfig{Group: "jobs", Topics: []string{"jobs"}}))(r)
			kit.Eq(r, "attempt", kit.Must(q.Receive(r.Context(), 1))(r)[0].Attempt, 1)
			r.record("a")
		},
		"a worker after a crash": func(r *rig, _ *job.Queue) {
			r.powerCut()
			r.worker(newKind)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				oldKind.Handle(r.q, r.takeASecond)
				r.start()
				r.enqueueKind(newKind, "a")
				r.enqueueKind(oldKind, "b") // its commit stores the line
				kit.Advance(2 * time.Second)
				take(r, r.q)
				kit.Advance(time.Minute)
				r.wantEvents("b a")
			})
		})
	}
}

func TestJobThatIsSetAsideCanBeChanged(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{PerKey: 1}}, func(r *rig) {
		r.worker(oldKind)
		kit.Must(newKind.Enqueue(r.Context(), r.q, "replaced", stream.JobID("id"), stream.Replace(time.Second)))(r)
		r.enqueueKind(newKind, "a1", "a2")
		kit.Advance(time.Minute)
		renamed := oldKind
		renamed.FormerNames = []string{newKind.Name}
		kit.Must(renamed.Enqueue(r.Context(), r.q, "replacement", stream.JobID("id"), stream.Replace(time.Second)))(r)
		kit.Advance(2 * time.Second)
		r.wantEvents("replacement")
		ready := stream.JobFilter{States: []stream.JobState{stream.JobReady}}
		kit.Eq(r, "cancelled", kit.Must(r.q.Jobs().Cancel(r.Context(), ready))(r), 1)
		kit.Advance(time.Second)
		kit.Eq(r, "cancelled next", kit.Must(r.q.Jobs().Cancel(r.Context(), ready))(r), 1)
	})
}

// Each worker gets its jobs in the order of the log, however many of the other's lie between them.
func TestBacklogOfAnotherKind(t *testing.T) {
	kit.Slow(t)
	for _, config := range []stream.QueueConfig{{}, {RatePerKey: 1e6}} {
		withRig(t, job.Config{Queue: config}, func(r *rig) {
			backlog := sized(r, 100, kit.Size(2000, 100_000))
			if r.client != r.eng {
				backlog = min(backlog, 1000)
			}
			records := make([]stream.Record, backlog)
			for i := range records {
				records[i] = r.squareOf(i)
			}
			kit.Must(r.q.Producer().ProduceAll(r.Context(), records, nil))(r)
			r.enqueueKind(oldKind, "last")
			r.worker(oldKind)
			kit.Advance(2 * time.Second)
			r.wantEvents("last")

			next := 0
			square.Handle(r.q, func(_ ctxType, j *job.Job[int]) error {
				if j.Args == next {
					next++
				}
				return nil
			})
			r.start()
			kit.Advance(time.Minute)
			kit.Eq(r, "jobs in order", next, backlog)
		})
	}
}

func TestJobThatKillsItsProcessCostsTheAttemptsOfItsKind(t *testing.T) {
	for attempts, wantCrashes := range map[int]int{1: 3, 3: 3, 4: 4} {
		withRig(t, job.Config{}, func(r *rig) {
			if r.client != r.eng {
				r.Skip("see TestJobThatKillsWorkersOfItsKind")
			}
			poison := job.Kind[string]{Name: "poison", MaxAttempts: attempts}
			r.enqueueKind(poison, "a")
			crashes := 0
			for ; r.get("a").State != stream.JobDead; crashes++ {
				r.worker(oldKind) // it must not get the job, which would then have failed in order
				poison.Handle(r.q, func(ctx ctxType, _ *textJob) error {
					<-ctx.Done()
					return ctx.Err()
				})
				r.start()
				kit.Advance(time.Second)
				r.powerCut()
			}
			kit.Eq(r, "crashes", crashes, wantCrashes)
		})
	}
}

func TestJobWithoutAWorkerLeavesTheRateToItsKey(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{RatePerKey: 1}}, func(r *rig) {
		r.enqueueKind(newKind, "a1", "a2")
		r.enqueueKind(oldKind, "a3")
		r.worker(oldKind)
		kit.Advance(time.Minute)
		r.wantEvents("a3")
		r.worker(newKind)
		kit.Advance(time.Minute)
		r.wantEvents("a3 a1 a2")
	})
}

func TestJobThatIsSetAsideCountsForOldestReady(t *testing.T) {
	withDiskRig(t, job.Config{}, func(r *rig) {
		r.enqueueKind(newKind, "waits")
		r.worker(oldKind)
		kit.Advance(time.Minute)
		kit.Must(oldKind.Enqueue(r.Context(), r.q, "runs"))(r)
		kit.Must(oldKind.Enqueue(r.Context(), r.q, "is ready", stream.NotBefore(time.Now().Add(time.Second/4))))(r)
		kit.Advance(time.Second / 2)
		kit.Eq(r, "oldest", r.eng.Metrics().Queues["jobs"].OldestReady.Truncate(time.Minute), time.Minute)
	})
}

func TestJobIsSetAsideOnAFullDisk(t *testing.T) {
	withDiskRig(t, job.Config{}, func(r *rig) {
		r.enqueueKind(newKind, "a")
		r.enqueueKind(oldKind, "b")
		defer streamtest.FillDisk(r, r.eng)()
		r.worker(oldKind)
		kit.Advance(time.Minute)
		r.wantEvents("b")
	})
}
