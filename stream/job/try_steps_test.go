package job_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func value[T any](v T) func(ctxType) (T, error) {
	return func(ctxType) (T, error) { return v, nil }
}

func TestStepsOutlastFailuresCrashesAndDeath(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{MaxAttempts: 2}}, func(r *rig) {
		handler := func(mail error) func(ctxType, *textJob) error {
			return func(ctx ctxType, j *textJob) error {
				charge, err := r.step(ctx, "charge")
				if err != nil {
					return err
				}
				if _, err := job.Try(ctx, "mail", job.Retry{}, func(ctxType) (int, error) { return 0, mail }); err != nil {
					return err
				}
				return j.Finish(ctx, charge)
			}
		}
		r.run(handler(errBroken))
		kit.Says(r, r.enqueue("a").Wait(r.Context()), job.ErrDead, `step "mail" has failed in attempt 2: broken`)
		r.powerCut()
		r.run(handler(nil))
		kit.Must(r.q.Jobs().RunNow(r.Context(), stream.JobFilter{ID: "a"}))(r)
		r.wantResult("a", "charge")
		r.wantEvents("charge")
	})
}

func TestStepsInParallelAndNested(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			var all sync.WaitGroup
			for i := range 20 {
				all.Go(func() {
					got, err := job.Try(ctx, fmt.Sprint(i), job.Retry{}, value(i*j.Attempt))
					if got != i || err != nil {
						r.Errorf("step %d: %d, %v", i, got, err)
					}
				})
			}
			all.Wait()
			inner, err := job.Try(ctx, "outer", job.Retry{}, func(ctx ctxType) (string, error) { return r.step(ctx, "inner") })
			if err != nil || j.Attempt == 1 {
				return errors.Join(err, errBroken)
			}
			return j.Finish(ctx, inner)
		})
		r.enqueue("a")
		r.wantResult("a", "inner")
		r.wantEvents("inner")
	})
}

func TestStepReturnsTheDecodedValueAtOnce(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			got, _ := job.Try(ctx, "a", job.Retry{}, value[any](1))
			return j.Finish(ctx, fmt.Sprintf("%T", got))
		})
		r.enqueue("a")
		r.wantResult("a", "float64")
	})
}

// The handler drops each error, and then goes on as if nothing had happened.
func TestErrorsDecideTheAttempt(t *testing.T) {
	kit.Slow(t)
	huge := strings.Repeat("x", stream.MaxJobValue)
	for lastError, c := range map[string]struct {
		state stream.JobState
		call  func(ctxType, *textJob) error
	}{
		`"step:big" has 1048578 bytes`: {stream.JobDead, func(ctx ctxType, _ *textJob) error {
			return errOf(job.Try(ctx, "big", job.Retry{}, value(strings.Repeat(huge, 16))))
		}},
		"the result has 65538 bytes": {stream.JobDead, func(ctx ctxType, j *textJob) error { return j.Finish(ctx, huge) }},
		`step "chan": invalid record: the value has no JSON form`: {stream.JobDead, func(ctx ctxType, _ *textJob) error {
			return errOf(job.Try(ctx, "chan", job.Retry{}, value(make(chan int))))
		}},
		"finish: invalid record": {stream.JobDead, func(ctx ctxType, j *textJob) error { return j.Finish(ctx, make(chan int)) }},
		"the name has 0 bytes":   {stream.JobDead, func(ctx ctxType, _ *textJob) error { return job.Sleep(ctx, "", 0) }},
		"the name has 1001 bytes": {stream.JobDead, func(ctx ctxType, _ *textJob) error {
			return job.Sleep(ctx, huge[:1001], 0)
		}},
		"used twice": {stream.JobRetrying, func(ctx ctxType, _ *textJob) error {
			return errOf(job.Try(ctx, "before", job.Retry{}, value("")))
		}},
		"cannot wait inside a step": {stream.JobRetrying, func(ctx ctxType, _ *textJob) error {
			return errOf(job.Try(ctx, "a", job.Retry{}, func(ctx ctxType) (int, error) { return 0, job.Sleep(ctx, "b", 0) }))
		}},
		"unknown topic": {stream.JobRetrying, func(ctx ctxType, j *textJob) error {
			return j.Finish(ctx, nil, stream.Record{Topic: "missing"})
		}},
		"does not work on the topic": {stream.JobRetrying, func(ctx ctxType, _ *textJob) error {
			return errOf(job.All[int](ctx, "a", stream.Record{Topic: "other"}))
		}},
	} {
		withRig(t, job.Config{}, func(r *rig) {
			r.run(func(ctx ctxType, j *textJob) error {
				_, _ = r.step(ctx, "before")
				if c.call(ctx, j) == nil {
					r.Errorf("%s: no error", lastError)
				}
				_, _ = r.step(ctx, "after")
				_ = job.Progress(ctx, 1)
				_ = j.Finish(ctx, nil)
				return nil
			})
			r.enqueue("a")
			r.wantJob("a", c.state, 1, lastError)
			r.wantEvents("before")
			notes := kit.Must(r.q.Jobs().Notes(r.Context(), "a"))(r)
			delete(notes, "try:a") // of the step that the error has cut off
			kit.Eq(r, "notes", notes, map[string][]byte{"step:before": []byte(`"before"`)})
		})
	}
}

// Of the errors of several goroutines, a rejection counts, so that its step is not repeated.
func TestRejectionOutranksOtherDecisions(t *testing.T) {
	for _, name := range []string{"sleep", "twice"} {
		withRig(t, job.Config{}, func(r *rig) {
			r.run(func(ctx ctxType, _ *textJob) error {
				_, _ = job.Try(ctx, "slow", job.Retry{}, func(ctxType) (chan int, error) {
					if name == "sleep" {
						_ = job.Sleep(ctx, "a", day)
					} else {
						_, _ = r.step(ctx, "slow")
					}
					return nil, nil
				})
				return nil
			})
			r.enqueue("a")
			r.wantJob("a", stream.JobDead, 1, "no JSON form")
		})
	}
}

func TestStepWithAnotherTypeWaitsForARollback(t *testing.T) {
	type receipt struct{ ID string }
	type payment struct{ Cents int }
	withRig(t, job.Config{}, func(r *rig) {
		old := func(ctx ctxType, j *textJob) error {
			got, _ := job.Try(ctx, "charge", job.Retry{}, value(receipt{fmt.Sprint("at attempt ", j.Attempt)}))
			_ = job.Sleep(ctx, "pause", time.Hour)
			return j.Finish(ctx, got.ID)
		}
		r.run(old)
		r.enqueue("a")
		kit.Advance(time.Second)
		r.powerCut()
		r.run(func(ctx ctxType, _ *textJob) error {
			if _, err := job.Try(ctx, "charge", job.Retry{}, value(payment{1})); !errors.Is(err, job.ErrWrongType) {
				r.Error(err)
			}
			return nil
		})
		kit.Advance(time.Hour)
		r.wantJob("a", stream.JobRetrying, 1, `step "charge": wrong type: the stored value does not fit job_test.payment`)
		r.powerCut()
		r.run(old)
		r.wantResult("a", "at attempt 1")
	})
}

func TestWorkIsSavedAfterTheContextHasEnded(t *testing.T) {
	kit.Slow(t)
	for _, end := range []string{"Timeout", "MaxRunTime", "drain"} {
		config := job.Config{Queue: stream.QueueConfig{DrainTimeout: time.Second, MaxRunTime: time.Minute}}
		withRig(t, config, func(r *rig) {
			kind := flow
			if end == "Timeout" {
				kind.Timeout = time.Second
			}
			kind.Handle(r.q, func(ctx ctxType, j *textJob) error {
				_, err := job.Try(ctx, "slow", job.Retry{}, func(ctx ctxType) (int, error) {
					r.record("slow")
					<-ctx.Done()
					return 1, nil
				})
				if err != nil {
					return err
				}
				if _, err := r.step(ctx, "next"); err != nil {
					r.record("late")
					return err
				}
				<-ctx.Done()
				return j.Finish(ctx, "done")
			})
			r.start()
			r.enqueue("a")
			if end == "drain" {
				kit.Advance(time.Second)
				r.stop()
				r.start()
			}
			r.wantResult("a", "done")
			r.wantEvents("slow late next")
		})
	}
}

func TestStepThatIsNotSavedFailsTheAttempt(t *testing.T) {
	withDiskRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			lift := func() {}
			_, err := job.Try(ctx, "a", job.Retry{}, func(ctxType) (int, error) {
				if j.Attempt == 1 {
					lift = streamtest.FailMetadata(r, r.eng)
				}
				return 1, nil
			})
			lift()
			r.record(fmt.Sprint(err != nil))
			return j.Finish(ctx, "done")
		})
		r.enqueue("a")
		kit.Advance(time.Hour)
		r.wantResult("a", "done")
		r.wantEvents("true false")
	})
}

func TestCancelAndReplaceStopAWorkflow(t *testing.T) {
	withRig(t, job.Config{Workers: 3}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			args, _ := job.Try(ctx, "slow", job.Retry{}, func(ctxType) (string, error) {
				time.Sleep(time.Minute)
				return j.Args, nil
			})
			_, _ = r.step(ctx, args)
			return j.Finish(ctx, args)
		})
		r.enqueue("replaced")
		cancelled := r.enqueue("cancelled")
		kit.Advance(time.Second)
		kit.Must(r.q.Jobs().Cancel(r.Context(), stream.JobFilter{ID: "cancelled"}))(r)
		kit.Must(flow.Enqueue(r.Context(), r.q, "new", stream.JobID("replaced"), stream.Replace(0)))(r)
		r.wantResult("replaced", "new")
		kit.Says(r, cancelled.Wait(r.Context()), stream.ErrJobCancelled, "")
		r.wantEvents("new")
	})
}

func TestProgress(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		ctx := r.Context()
		r.enqueue("a")
		wantProgress := func(want int, wantOK bool) {
			r.Helper()
			got, ok, err := job.ProgressOf[int](ctx, r.q, "a")
			kit.Check(r, err)
			kit.Eq(r, "progress", []any{got, ok}, []any{want, wantOK})
		}
		wantProgress(0, false)
		r.run(func(ctx ctxType, _ *textJob) error {
			if err := job.Progress(ctx, make([]int, stream.MaxJobValue)); !errors.Is(err, stream.ErrRecordTooLarge) {
				r.Error(err)
			}
			for percent := 50; percent <= 100; percent += 50 {
				_ = job.Progress(ctx, percent)
				time.Sleep(time.Minute)
			}
			return nil
		})
		kit.Advance(time.Second)
		wantProgress(50, true)
		kit.Advance(time.Minute)
		wantProgress(100, true)
		_, _, err := job.ProgressOf[string](ctx, r.q, "a")
		kit.Says(r, err, job.ErrWrongType, "string")
		kit.Advance(time.Minute)
		r.wantJob("a", stream.JobFinished, 1, "")
		_, _, err = job.ProgressOf[int](ctx, r.q, "a")
		kit.Says(r, err, stream.ErrUnknownJob, "finished")
	})
}

func TestCallsOutsideAHandler(t *testing.T) {
	ctx := context.Background()
	for _, err := range []error{
		errOf(job.Try(ctx, "a", job.Retry{}, value(1))), job.Sleep(ctx, "a", 0), errOf(job.Await[int](ctx, "a", 0)),
		errOf(job.All[int](ctx, "a")), job.Progress(ctx, 1),
	} {
		kit.Says(t, err, stream.ErrInvalidConfig, "not that of a handler")
	}
}
