package job_test

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// inGroup does what errgroup.WithContext does.
func inGroup(ctx ctxType, branches ...func(ctxType) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var all sync.WaitGroup
	for _, branch := range branches {
		all.Go(func() {
			if err := branch(ctx); err != nil {
				cancel(err)
			}
		})
	}
	all.Wait()
	return context.Cause(ctx)
}

// takes returns a step that heeds its context.
func takes(d time.Duration) func(ctxType, int) error {
	return func(ctx ctxType, _ int) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (r *rig) branch(name string, retry job.Retry, fn func(ctxType, int) error) func(ctxType) error {
	return func(ctx ctxType) error { return errOf(r.try(ctx, name, retry, fn)) }
}

// (G21)
func TestStopAndRetryCutNoStepOfAGroup(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		handler := func(ctx ctxType, j *textJob) error {
			first := func(ctx ctxType) error {
				if err := r.branch("first", once, takes(5*time.Second))(ctx); err != nil {
					return err
				}
				return r.branch("second", job.Retry{Backoff: quickly}, failFirst(1))(ctx)
			}
			pay := func(ctx ctxType) error {
				if err := r.branch("pay", once, takes(10*time.Second))(ctx); err != nil {
					return err
				}
				return r.branch("ship", once, takes(10*time.Second))(ctx)
			}
			return cmp.Or(inGroup(ctx, first, pay), j.Finish(ctx, fmt.Sprint("snoozed: ", j.Snoozed)))
		}
		r.enqueue("a")
		r.run(handler)
		kit.Advance(500 * time.Millisecond)
		r.deploy()
		kit.Eq(r, "steps before the stop", len(r.events), 2)
		r.run(handler)

		r.wantResult("a", "snoozed: false")
		kit.Eq(r, "calls", [4]int{r.count("first"), r.count("second"), r.count("pay"), r.count("ship")}, [4]int{1, 2, 1, 1})
	})
}

// A step may call another with the context of its handler.
func TestStopWaitsForAStepInsideAStep(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, _ *textJob) error {
			return r.branch("outer", once, func(ctxType, int) error {
				time.Sleep(5 * time.Second)
				return r.branch("inner", once, failFirst(0))(ctx)
			})(ctx)
		})
		kit.Advance(500 * time.Millisecond)
		r.deploy()
		r.wantJob("a", stream.JobFinished, 1, "")
	})
}

// The failure of one step cancels the others for good. RunNow renews them all.
func TestFailureInAGroup(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error {
			flight := func(ctx ctxType, calls int) error {
				return cmp.Or(takes(time.Second)(ctx, calls), failFirst(1)(ctx, calls))
			}
			return inGroup(ctx, r.branch("flight", once, flight), r.branch("hotel", job.Retry{}, takes(5*time.Second)))
		})
		kit.Says(r, r.enqueue("a").Wait(r.Context()), job.ErrDead, `step "flight" has failed`)
		r.retryAll(1)
		kit.Advance(10 * time.Second)
		r.wantJob("a", stream.JobFinished, 1, "")
		kit.Eq(r, "calls", [2]int{r.count("flight"), r.count("hotel")}, [2]int{2, 2})
	})
}

// After the crash, one step fails and ends the attempt before the other has begun (G20).
func TestDoubtWaitsForALateGoroutine(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{Lease: 3 * time.Second, DrainTimeout: time.Second}}, func(r *rig) {
		script := func(second error) func(ctxType, int) error {
			return func(ctx ctxType, calls int) error {
				if calls == 1 {
					return takes(time.Hour)(ctx, calls)
				}
				return map[int]error{2: second}[calls]
			}
		}
		handler := reporting(func(ctx ctxType) (err error) {
			var both sync.WaitGroup
			both.Go(func() { _ = r.branch("mail", job.Retry{Backoff: quickly}, script(errBroken))(ctx) })
			both.Go(func() {
				time.Sleep(100 * time.Millisecond)
				err = r.branch("pay", job.Retry{}, script(stream.Reject(errBroken)))(ctx)
			})
			both.Wait()
			return err
		})
		r.enqueue("a")
		r.run(handler)
		kit.Advance(time.Second)
		r.powerCut()
		r.run(handler)
		r.wantResult("a", "{Step:pay Message:broken Attempts:1 InDoubt:true}")
	})
}

func TestOrderlyStopLeavesNoDoubt(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		handler := reporting(func(ctx ctxType) error {
			if err := r.branch("first", once, takes(5*time.Second))(ctx); err != nil {
				return err
			}
			return r.branch("second", once, failFirst(1))(ctx)
		})
		r.enqueue("a")
		r.run(handler)
		kit.Advance(500 * time.Millisecond)
		r.deploy()
		r.run(handler)
		r.wantResult("a", "{Step:second Message:broken Attempts:1 InDoubt:false}")
	})
}

// In a group, the error of a wait cancels the other branches. So it comes only when their steps have ended. (G21)
func TestWaitCutsNoStepOfAGroup(t *testing.T) {
	later := job.Retry{Backoff: func(int) time.Duration { return 20 * time.Second }}
	waits := map[string]func(r *rig, ctx ctxType) error{
		"sleep": func(_ *rig, ctx ctxType) error { return job.Sleep(ctx, "rest", 20*time.Second) },
		"await": func(_ *rig, ctx ctxType) error { return errOf(job.Await[string](ctx, "go", 0)) },
		"receive": func(_ *rig, ctx ctxType) error {
			return errOf(job.Receive[string](ctx, "first", "box", 0))
		},
		"all": func(r *rig, ctx ctxType) error {
			return errOf(job.All[int](ctx, "squares", r.squareOf(2, stream.NotBefore(time.Now().Add(20*time.Second)))))
		},
		"inner retry": func(r *rig, ctx ctxType) error {
			return r.branch("outer", job.Retry{}, func(ctx ctxType, _ int) error { return r.branch("inner", later, failFirst(1))(ctx) })(ctx)
		},
	}
	withRig(t, job.Config{Workers: len(waits)}, func(r *rig) {
		for name := range waits {
			r.enqueue(name)
		}
		r.run(func(ctx ctxType, j *textJob) error {
			wait := func(ctx ctxType) error {
				time.Sleep(time.Second) // the step has begun
				return waits[j.Args](r, ctx)
			}
			pay := func(ctx ctxType, calls int) error { // its own calls come after the wait has begun
				return cmp.Or(takes(10*time.Second)(ctx, calls), job.Progress(ctx, "paid"), r.branch("receipt", once, failFirst(0))(ctx))
			}
			return inGroup(ctx, wait, r.branch("pay "+j.Args, once, pay))
		})
		kit.Advance(5 * time.Second) // both come while their waits are held back
		kit.Check(r, job.Signal(r.Context(), r.q, "await", "go", ""))
		kit.Check(r, job.Send(r.Context(), r.q, "receive", "box", "", ""))
		kit.Advance(time.Minute)
		for name := range waits {
			r.wantJob(name, stream.JobFinished, 1, "")
			kit.Eq(r, "calls beside "+name, r.count("pay "+name), 1)
		}
	})
}

// Finish gets the error of a wait on another goroutine, and must not pass it to the group either.
func TestFinishBesideAWaitCutsNoStep(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			rest := func(ctx ctxType) error {
				time.Sleep(time.Second)
				return job.Sleep(ctx, "rest", time.Hour)
			}
			finish := func(ctx ctxType) error {
				time.Sleep(2 * time.Second)
				return j.Finish(ctx, nil)
			}
			return inGroup(ctx, rest, finish, r.branch("pay", once, takes(2*time.Minute)))
		})
		kit.Advance(3 * time.Minute)
		kit.Eq(r, "timeline", r.timeline("a"), []string{"step pay succeeded", "sleep rest waiting"})
		r.wantLog(1, "waits for its running steps", "call=sleep:rest")
	})
}

// Each branch takes its token before any calls Undo. The last goes by the job's id, and would reverse the work of the later job.
func TestUndoInAGroupHasOnlyItsOwnToken(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.handleRefunds()
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "later" {
				return job.Sleep(ctx, "rest", time.Hour)
			}
			if j.Args == "a" { // from now on the queue gives each record a header that looks like a token
				return j.Continue(ctx, "second round")
			}
			var branches []func(ctxType) error
			for i := range 20 {
				branches = append(branches, func(ctx ctxType) error {
					token := job.Token(ctx, fmt.Sprint("pay-", i))
					time.Sleep(time.Duration(2+i) * time.Second)
					return r.undo(ctx, fmt.Sprint("refund-", i), token)
				})
			}
			branches = append(branches, func(ctx ctxType) error {
				time.Sleep(time.Second)
				return r.undo(ctx, "by id", j.ID)
			})
			return cmp.Or(inGroup(ctx, branches...), stream.Reject(errBroken))
		})
		kit.Says(r, r.enqueue("a").Wait(r.Context()), job.ErrDead, "broken")
		kit.Must(flow.Enqueue(r.Context(), r.q, "later", stream.JobID("a")))(r)
		kit.Advance(time.Second)
		r.retryAll(0)
		kit.Advance(time.Minute)
		kit.Eq(r, "undos by the id", r.count("<a"), 0)
		kit.Eq(r, "starts and ends of undos", len(r.events), 2*20)
	})
}

// The step needs what the other branch waits for, so the two hold each other until the attempt's time is over.
func TestStepThatNeedsAWaitingBranchStillEnds(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{MaxRunTime: 2 * time.Minute}}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, _ *textJob) error {
			approved := make(chan struct{})
			await := func(ctx ctxType) error {
				time.Sleep(time.Second) // the step has begun
				_, err := job.Await[string](ctx, "approval", 0)
				if err == nil {
					close(approved)
				}
				return err
			}
			pay := func(ctx ctxType, _ int) error {
				select {
				case <-approved:
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			}
			return inGroup(ctx, await, r.branch("pay", job.Retry{MaxAttempts: 2}, pay))
		})
		kit.Advance(5 * time.Second)
		kit.Check(r, job.Signal(r.Context(), r.q, "a", "approval", "ann"))
		kit.Advance(3 * time.Minute)
		r.wantJob("a", stream.JobFinished, 1, "")
	})
}

func TestStepThatTimesOutNamesTheWaitThatItHoldsBack(t *testing.T) {
	withRig(t, job.Config{Workers: 4, Queue: stream.QueueConfig{MaxRunTime: 20 * time.Second}}, func(r *rig) {
		retries := map[string]job.Retry{
			"own timeout": {Timeout: 5 * time.Second}, "to its end": {Timeout: 5 * time.Second, RunToEnd: true}, "MaxRunTime": {},
			"before the wait": {Timeout: time.Millisecond},
		}
		for id := range retries {
			r.enqueue(id)
		}
		r.run(func(ctx ctxType, j *textJob) error {
			awaited := make(chan error)
			go func() {
				time.Sleep(time.Second)
				awaited <- errOf(job.Await[int](ctx, "approval", 0))
			}()
			_, _ = r.try(ctx, "step", retries[j.ID], func(ctx ctxType, _ int) error {
				<-ctx.Done()
				return errBroken
			})
			return <-awaited
		})
		kit.Advance(30 * time.Second)
		for id := range retries {
			want := `broken; the step has timed out while it held back await "approval", which returns only when no step runs`
			if id == "before the wait" {
				want = "broken"
			}
			var got string
			for _, e := range r.eventsOf(r.get(id)) {
				if e.Kind == "step" {
					got = e.Error
				}
			}
			kit.Eq(r, "error with "+id, got, want)
		}
	})
}
