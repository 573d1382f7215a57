package job_test

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

func (r *rig) retryStep(id string) error { return r.q.Jobs().RetryStep(r.Context(), r.get(id)) }

// One of the banks of a payroll is down.
func TestRetryStepPaysNobodyTwice(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		people := sized(r, 20, 100)
		var isUp atomic.Bool
		var tokens sync.Map // of the step that fails
		r.enqueue("payroll")
		handler := func(ctx ctxType, j *textJob) error {
			var group sync.WaitGroup
			errs := make([]error, people)
			slots := make(chan struct{}, 4) // as with errgroup's SetLimit
			for i := range people {
				name := fmt.Sprint("pay-", i)
				slots <- struct{}{}
				group.Go(func() {
					defer func() { <-slots }()
					errs[i] = errOf(job.Try(ctx, name, job.Retry{MaxAttempts: 1}, func(ctx ctxType) (int, error) {
						if i == 10 {
							tokens.Store(job.Token(ctx, name), nil)
						}
						if i == 10 && !isUp.Load() {
							return 0, errBroken
						}
						time.Sleep(time.Second)
						r.record("paid")
						return 0, nil
					}))
				})
			}
			group.Wait()
			if err := cmp.Or(errs...); err != nil {
				return fmt.Errorf("payroll: %w", err)
			}
			return j.Finish(ctx, "done")
		}
		r.run(handler)
		kit.Advance(time.Minute)
		isUp.Store(true)
		r.retryAll(1)
		r.wantJob("payroll", stream.JobDead, 1, "RunNow does not call it again, but RetryStep does")

		r.deploy()
		kit.Check(r, r.retryStep("payroll"))
		r.wantRefusal(r.retryStep("payroll"), "not dead")
		r.powerCut()
		r.run(handler)
		r.wantResult("payroll", "done")
		different := 0
		for range tokens.Range {
			different++
		}
		kit.Eq(r, "payments, and tokens of the failed step", []int{r.count("paid"), different}, []int{people, 1})
	})
}

// hiddenError does not show the text of its cause.
type hiddenError struct{ cause error }

func (hiddenError) Error() string   { return "sorry" }
func (e hiddenError) Unwrap() error { return e.cause }

func TestRetryStepGoesByTheErrorThatTheHandlerHasReturned(t *testing.T) {
	for id, c := range map[string]struct {
		result func(a, b error) error
		want   string
	}{
		"first":  {func(a, _ error) error { return a }, "a b c a"},
		"both":   {func(a, b error) error { return errors.Join(a, b) }, "a b c a b"},
		"hidden": {func(_, b error) error { return hiddenError{b} }, "a b c b"},
		"other":  {func(error, error) error { return stream.Reject(errBroken) }, ""},
	} {
		t.Run(id, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.enqueue(id)
				r.run(func(ctx ctxType, _ *textJob) error {
					a, b := errOf(r.try(ctx, "a", once, failFirst(9))), errOf(r.try(ctx, "b", once, failFirst(9)))
					kit.Check(r, errOf(r.try(ctx, "c", once, failFirst(0))))
					return c.result(a, b)
				})
				if c.want == "" {
					r.wantRefusal(r.retryStep(id), "not died of the failure of a step")
					return
				}
				kit.Check(r, r.retryStep(id))
				r.wantJob(id, stream.JobDead, 1, "has failed in attempt 1: broken")
				r.wantEvents(c.want)
			})
		})
	}
}

// The parent has coped with its own step, which has the name and the error of its child's.
func TestRetryStepIgnoresTheErrorOfAChild(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("parent")
		r.run(func(ctx ctxType, j *textJob) error {
			_, err := r.try(ctx, "pay", once, failFirst(9))
			if j.ID == "child" {
				return err
			}
			outcomes, err := job.All[struct{}](ctx, "all", r.child("child"))
			if err != nil {
				return err
			}
			return stream.Reject(outcomes[0].Err)
		})
		r.wantJob("parent", stream.JobDead, 1, `step "pay" has failed in attempt 1`)
		r.wantRefusal(r.retryStep("parent"), "not died of the failure of a step")
	})
}

// A power cut has ended the only call of the step.
func TestRetryStepRenewsAStepThatWasCutShort(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		handler := func(ctx ctxType, _ *textJob) error {
			return errOf(r.try(ctx, "pay", once, func(ctx ctxType, calls int) error {
				if calls == 1 {
					<-ctx.Done()
				}
				return ctx.Err()
			}))
		}
		r.run(handler)
		kit.Advance(time.Second)
		r.powerCut()
		r.run(handler)
		kit.Advance(5 * time.Minute)
		kit.Check(r, r.retryStep("a"))
		r.wantJob("a", stream.JobFinished, 1, "")
	})
}

func TestRetryStepLeavesTheIDToALaterJob(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "later" {
				return job.Sleep(ctx, "rest", time.Hour)
			}
			return errOf(r.try(ctx, "pay", job.Retry{MaxAttempts: 1}, failFirst(1)))
		})
		dead := r.get("a")
		kit.Must(flow.Enqueue(r.Context(), r.q, "later", stream.JobID("a")))(r)
		r.wantRefusal(r.q.Jobs().RetryStep(r.Context(), dead), "a later job has had the id")
	})
}
