package job_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// withStall runs one job of a kind that has one attempt of 10 s. A second after its start, the disk stalls for a minute.
func withStall(t *testing.T, handler func(*rig, ctxType, *textJob) error, check func(r *rig)) {
	runRig(t, backendtest.Engine, stream.Options{}, job.Config{}, func(r *rig) {
		kind := job.Kind[string]{Name: "flow", MaxAttempts: 1, Timeout: 10 * time.Second}
		kind.Handle(r.q, func(ctx ctxType, j *textJob) error {
			r.record("start")
			time.Sleep(time.Second)
			return handler(r, ctx, j)
		})
		square.Handle(r.q, func(ctx ctxType, j *job.Job[int]) error { return j.Finish(ctx, 0) })
		r.enqueue("a")
		r.start()
		kit.Advance(time.Second / 2)
		streamtest.SlowNextSync(r, r.eng, "", time.Minute)
		go square.Enqueue(r.Context(), r.q, 1)
		kit.Advance(time.Minute + 2*time.Second)
		check(r)
	})
}

func enqueueSquare(r *rig, ctx ctxType, _ *textJob) error { return errOf(square.Enqueue(ctx, r.q, 2)) }

func TestTimeoutOnAStalledDiskUsesNoAttempt(t *testing.T) {
	for name, handler := range map[string]func(*rig, ctxType, *textJob) error{
		"enqueue": enqueueSquare,
		"finish":  func(r *rig, ctx ctxType, j *textJob) error { return j.Finish(ctx, "", r.squareOf(2)) },
		"children": func(r *rig, ctx ctxType, _ *textJob) error {
			return errOf(job.All[int](ctx, "children", r.squareOf(2)))
		},
		"own limit": func(r *rig, ctx ctxType, j *textJob) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return enqueueSquare(r, ctx, j)
		},
		"step": func(r *rig, ctx ctxType, j *textJob) error {
			return errOf(r.try(ctx, "step", job.Retry{MaxAttempts: 2, Timeout: time.Second}, func(ctx ctxType, calls int) error {
				if calls == 2 {
					return stream.RetryAfter(0, errBroken)
				}
				return enqueueSquare(r, ctx, j)
			}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withStall(t, handler, func(r *rig) {
				kit.Advance(2 * time.Second)
				r.wantJob("a", stream.JobFinished, 1, "")
			})
		})
	}
}

// A stall excuses only timeouts, and only in the attempt that it has held up.
func TestStallExcusesNoOtherFailure(t *testing.T) {
	withStall(t, func(*rig, ctxType, *textJob) error { return errBroken }, func(r *rig) {
		r.wantJob("a", stream.JobDead, 1, "broken")
	})
	withStall(t, func(_ *rig, ctx ctxType, _ *textJob) error {
		<-ctx.Done()
		return ctx.Err()
	}, func(r *rig) {
		kit.Advance(10 * time.Second)
		r.wantJob("a", stream.JobDead, 1, "deadline")
		r.wantEvents("start start")
	})
}

// A stall does not count as the time of jobs, so the queue then accepts what it would have accepted before: at once, and much later.
func TestStallDoesNotInflateMaxWait(t *testing.T) {
	config := job.Config{Queue: stream.QueueConfig{Workers: 4, MaxWait: 10 * time.Second}}
	runRig(t, backendtest.Engine, stream.Options{}, config, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			time.Sleep(time.Second)
			_, err := r.try(ctx, "step", once, failFirst(0))
			return err
		})
		enqueueAtOnce := func(round string, jobs int) {
			began := time.Now()
			for i := range jobs {
				r.enqueue(fmt.Sprint(round, i))
			}
			kit.Eq(r, "wait of the producer "+round, time.Since(began).Truncate(time.Second), 0)
		}
		enqueueAtOnce("before", 16)
		kit.Advance(time.Second + time.Second/2)
		streamtest.SlowNextSync(r, r.eng, "", time.Minute)
		kit.Advance(time.Minute + time.Second)
		enqueueAtOnce("after", 16)
		for round := range 30 { // the workers stay busy for longer than MaxWait
			kit.Advance(time.Second)
			enqueueAtOnce(fmt.Sprint("later", round, "-"), 4)
		}
	})
}

func TestFailedPartitionUsesNoAttempt(t *testing.T) {
	for _, timeout := range []time.Duration{0, 10 * time.Second} {
		withDiskRig(t, job.Config{}, func(r *rig) {
			streamtest.CreateTopic(r, r.eng, "out", 1)
			lift := streamtest.TakeOffline(r, r.eng, "out", 0)
			kind := job.Kind[string]{Name: "flow", MaxAttempts: 1, Timeout: timeout}
			kind.Handle(r.q, func(ctx ctxType, j *textJob) error {
				if _, err := r.try(ctx, "charge", once, failFirst(0)); err != nil {
					return err
				}
				return j.Finish(ctx, "", stream.Record{Topic: "out"})
			})
			r.enqueue("a")
			r.start()
			kit.Advance(20 * time.Minute)
			lift()
			kit.Advance(6 * time.Minute)
			r.wantJob("a", stream.JobFinished, 1, "")
			r.wantEvents("charge")
			kit.Eq(r, "records", len(streamtest.ReadAll(r, r.eng, "out")), 1)
		})
	}
}
