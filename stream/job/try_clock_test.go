package job_test

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// backTo1970 is a skew for the virtual clock, which begins in 2000.
const backTo1970 = -30 * 365 * day

// withClockRig is withRig with a function that sets by how much the queue's wall clock is wrong.
func withClockRig(t *testing.T, fn func(r *rig, setSkew func(time.Duration))) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		var skew atomic.Int64
		options := stream.Options{WallClock: func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }}
		runRig(t, kind, options, job.Config{}, func(r *rig) {
			fn(r, func(d time.Duration) { skew.Store(int64(d)) })
		})
	})
}

func TestWaitsOutlastABootIn1970(t *testing.T) {
	withClockRig(t, func(r *rig, setSkew func(time.Duration)) {
		handler := func(ctx ctxType, j *textJob) error {
			switch {
			case j.ID == "sleep":
				return job.Sleep(ctx, "rest", time.Minute)
			case j.ID == "await":
				_, _ = job.Await[int](ctx, "go", time.Minute)
				return nil
			case j.ID == "old step" && j.Attempt == 1: // a stored note without the start of its backoff
				note := fmt.Appendf(nil, `{"attempts":1,"until":%q}`, j.Now().Add(time.Minute).Format(time.RFC3339))
				return cmp.Or(j.Save(ctx, "try:old step", note), errBroken)
			}
			return errOf(r.try(ctx, j.ID, job.Retry{}, failFirst(1)))
		}
		for _, id := range []string{"step", "old step", "sleep", "await"} {
			r.enqueue(id)
		}
		r.run(handler)
		kit.Advance(10 * time.Second)
		setSkew(backTo1970)
		r.powerCut()
		r.run(handler)
		kit.Advance(2 * time.Minute)
		setSkew(0)
		kit.Advance(3 * time.Minute)
		for j, err := range r.q.Jobs().List(r.Context(), stream.JobFilter{}) {
			r.Errorf("job %s is still %v, until %v (%v)", j.ID, j.State, j.Due, err)
		}
		kit.Eq(r, "calls of the step", r.count("step"), 2)
	})
}

func TestBackoffThatBeganInTheFutureEndsInTime(t *testing.T) {
	withClockRig(t, func(r *rig, setSkew func(time.Duration)) {
		setSkew(30 * day)
		r.enqueue("a")
		r.run(func(ctx ctxType, _ *textJob) error { return errOf(r.try(ctx, "step", job.Retry{}, failFirst(1))) })
		kit.Advance(10 * time.Second)
		setSkew(0)
		kit.Advance(40 * time.Second)
		r.wantEvents("step")
		kit.Advance(20 * time.Second)
		r.wantEvents("step step")
	})
}

// The clock goes back after one step has failed, and before the step beside it lets the attempt end.
func TestBackoffOutlastsAClockThatGoesBackDuringTheAttempt(t *testing.T) {
	withClockRig(t, func(r *rig, setSkew func(time.Duration)) {
		r.enqueue("a")
		r.run(func(ctx ctxType, _ *textJob) error {
			var beside sync.WaitGroup
			defer beside.Wait()
			beside.Go(func() {
				_, _ = r.try(ctx, "slow", job.Retry{}, func(ctxType, int) error {
					time.Sleep(10 * time.Second)
					setSkew(backTo1970)
					return nil
				})
			})
			time.Sleep(time.Second)
			return errOf(r.try(ctx, "step", job.Retry{}, failFirst(1)))
		})
		kit.Advance(3 * time.Minute)
		r.wantEvents("slow step step")
	})
}

func TestKeyOfAMessageOutlastsAClockThatWasAhead(t *testing.T) {
	withClockRig(t, func(r *rig, setSkew func(time.Duration)) {
		r.enqueue("chat")
		r.run(r.chat)
		r.post("chat", "key", "a")
		setSkew(30 * day)
		r.post("chat", "", "b")
		kit.Advance(2 * time.Minute)
		setSkew(0)
		r.post("chat", "key", "repeated")
		kit.Advance(time.Second)
		r.wantEvents("a b")
	})
}

// The note is a sample of the stored form.
func TestStoredBackoffFromTheFutureIsOver(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Attempt == 1 {
				const note = `{"attempts":1,"since":"2026-01-02T15:03:05Z","until":"2026-01-02T15:04:05Z"}`
				return cmp.Or(j.Save(ctx, "try:step", []byte(note)), stream.RetryAfter(0, errBroken))
			}
			return errOf(r.try(ctx, "step", job.Retry{}, failFirst(0)))
		})
		r.wantJob("a", stream.JobFinished, 2, "")
	})
}

// Each job of the id ends after a further step back, and the lookups follow the order of the ends. (F8)
func TestStepBackOfTheClockChangesNoOrder(t *testing.T) {
	for _, step := range []time.Duration{5 * time.Second, 2 * time.Hour} {
		for _, restarts := range []bool{false, true} {
			t.Run(fmt.Sprint(step, ", restarts: ", restarts), func(t *testing.T) {
				withClockRig(t, func(r *rig, setSkew func(time.Duration)) {
					handler := func(ctx ctxType, j *textJob) error {
						r.record(j.Args)
						if j.Args[0] == '-' && r.count(j.Args) == 1 {
							return stream.Reject(errors.New(j.Args))
						}
						return j.Finish(ctx, j.Args)
					}
					r.run(handler)
					for i, args := range []string{"a", "-b", "c", "d", "-e", "-f"} {
						setSkew(-time.Duration(i) * step)
						if restarts {
							r.powerCut()
							r.run(handler)
						}
						r.enqueueAgain("order", args)
						got, err := job.ResultOf[string](r.Context(), r.q, "order")
						if args[0] == '-' {
							kit.Says(r, err, job.ErrDead, args)
						} else {
							kit.Eq(r, "result", got, args)
						}
					}
					r.retryAll(1)
					r.wantResult("order", "-f")
				})
			})
		}
	}
}

// (G8)
func TestJobThatHasWokenDoesNotWaitForThatTimeAgain(t *testing.T) {
	for _, stage := range []string{"retrying", "ready"} {
		t.Run(stage, func(t *testing.T) {
			withClockRig(t, func(r *rig, setSkew func(time.Duration)) {
				kit.Check(r, r.q.Close(r.Context()))
				r.config.Queue.PerKey = 1
				r.open()
				keyed := job.Kind[string]{Name: "keyed", Key: func(string) string { return "key" }}
				keyed.Handle(r.q, func(ctx ctxType, j *textJob) error {
					if j.Args == "sleeper" {
						if _, err := job.Await[int](ctx, "go", time.Minute); !errors.Is(err, job.ErrNoSignal) {
							return err
						}
						if err := job.Sleep(ctx, "rest", time.Minute); err != nil {
							return err
						}
					}
					return errOf(r.try(ctx, j.Args, job.Retry{Backoff: func(int) time.Duration { return time.Minute }}, failFirst(1)))
				})
				r.start()
				kit.Must(keyed.Enqueue(r.Context(), r.q, "sleeper", stream.JobID("sleeper")))(r)
				kit.Advance(90 * time.Second)
				if stage == "ready" {
					kit.Check(r, r.q.Jobs().Pause(r.Context()))
				}
				kit.Advance(time.Minute)
				kit.Must(keyed.Enqueue(r.Context(), r.q, "next"))(r)
				setSkew(-2 * time.Hour)
				kit.Check(r, r.q.Jobs().Resume(r.Context()))
				kit.Advance(5 * time.Minute)
				r.wantEvents("sleeper sleeper next next")
			})
		})
	}
}
