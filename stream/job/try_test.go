package job_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

var once = job.Retry{MaxAttempts: 1}

// quickly keeps the scenarios short, in which the clients of a cluster send heartbeats.
func quickly(int) time.Duration { return 10 * time.Second }

// describe returns the fields of a *StepError, and "" for any other error.
func describe(err error) string {
	if failure, ok := errors.AsType[*job.StepError](err); ok {
		return fmt.Sprintf("%+v", *failure)
	}
	return ""
}

// reporting returns a handler whose result is how its one step has failed.
func reporting(step func(ctxType) error) func(ctxType, *textJob) error {
	return func(ctx ctxType, j *textJob) error {
		err := step(ctx)
		if err != nil && describe(err) == "" {
			return err
		}
		return j.Finish(ctx, describe(err))
	}
}

// The card would work at the wake-up, but the handler has paid from the wallet by then (G20).
func TestDeclinedCardStaysDeclined(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		pay := func(ctx ctxType, j *textJob) error {
			by, err := r.try(ctx, "card", once, failFirst(1))
			if describe(err) != "" {
				r.record(describe(err))
				by, err = r.try(ctx, "wallet", once, failFirst(0))
			}
			if err := cmp.Or(err, job.Sleep(ctx, "grace", time.Minute)); err != nil {
				return err
			}
			return j.Finish(ctx, by)
		}
		r.run(pay)
		r.enqueue("a")
		kit.Advance(time.Second)
		r.powerCut()
		r.run(pay)

		r.wantResult("a", "wallet")
		const failure = "{Step:card Message:broken Attempts:1 InDoubt:false}"
		r.wantEvents("card " + failure + " wallet " + failure)
		r.wantLog(1, "step has failed for good", "kind=flow", "id=a", "step=card", "error=broken")
	})
}

// Each month fails once, which would use up the ten attempts of the job.
func TestStepsHaveAttemptsOfTheirOwn(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			for month := range 24 {
				if _, err := r.try(ctx, fmt.Sprint(month), job.Retry{Backoff: func(int) time.Duration { return 0 }}, failFirst(1)); err != nil {
					return err
				}
			}
			return j.Finish(ctx, fmt.Sprint("attempt ", j.Attempt))
		})
		r.enqueue("a")
		r.wantResult("a", "attempt 1")
		kit.Eq(r, "calls", len(r.events), 48)
	})
}

func TestTryWaitsWithoutAWorkerAndKeepsItsSlot(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{PerKey: 1}}, func(r *rig) {
		keyed := job.Kind[string]{Name: "keyed", Key: func(name string) string { return name[:1] }}
		keyed.Handle(r.q, func(ctx ctxType, j *textJob) error {
			failures := map[string]int{"a1": 2}[j.Args]
			return errOf(r.try(ctx, j.Args, job.Retry{}, failFirst(failures)))
		})
		for _, name := range []string{"a1", "a2", "b1"} {
			kit.Must(keyed.Enqueue(r.Context(), r.q, name, stream.JobID(name)))(r)
		}
		r.start()

		r.wantJob("a1", stream.JobRetrying, 0, `step "a1", attempt 1: broken`)
		r.wantEvents("a1 b1")
		kit.Advance(time.Minute) // the queue's backoff
		r.wantEvents("a1 b1 a1")
		r.runNow(stream.JobFilter{ID: "a1"}, 1)
		r.wantJob("a2", stream.JobFinished, 1, "")
		r.wantEvents("a1 b1 a1 a1 a2")
		r.wantLog(1, "step has failed, and is tried again", "id=a1", "error=broken")
		if r.eng != nil { // alerts on failures see those of steps
			m := r.eng.Metrics()
			kit.Eq(r, "failures and snoozes", [3]int64{m.Queues["jobs"].Released, m.JobKinds["jobs"]["keyed"].Released, m.Queues["jobs"].Snoozed},
				[3]int64{2, 2, 0})
		}
	})
}

func TestHowAStepFails(t *testing.T) {
	kit.Slow(t)
	hang := func(ctx ctxType, _ int) error {
		<-ctx.Done()
		return errors.New("gave up")
	}
	for name, c := range map[string]struct {
		retry job.Retry
		fn    func(ctx ctxType, calls int) error
		want  string
		took  time.Duration
	}{
		"the kind's limits": {job.Retry{}, failFirst(9), "broken Attempts:3 InDoubt:false", 20 * time.Second},
		"its own limits": {job.Retry{MaxAttempts: 4, Backoff: func(n int) time.Duration { return time.Duration(n) * time.Second }},
			failFirst(9), "broken Attempts:4 InDoubt:false", 6 * time.Second},
		"Reject": {job.Retry{}, func(ctxType, int) error { return stream.Reject(errBroken) }, "broken Attempts:1 InDoubt:false", 0},
		"RetryAfter": {job.Retry{}, func(ctxType, int) error { return stream.RetryAfter(time.Second, errBroken) },
			"broken Attempts:3 InDoubt:false", 2 * time.Second},
		"Snooze": {once, func(_ ctxType, calls int) error {
			return map[bool]error{true: stream.Snooze(time.Second), false: errBroken}[calls < 4]
		}, "broken Attempts:1 InDoubt:false", 3 * time.Second},
		"a timeout in the first call": {job.Retry{Timeout: time.Second}, func(ctx ctxType, calls int) error {
			if calls == 1 {
				return hang(ctx, calls)
			}
			return errBroken
		}, "broken Attempts:3 InDoubt:true", 21 * time.Second},
		"the kind's timeout": {job.Retry{MaxAttempts: 2}, hang, "gave up Attempts:2 InDoubt:true", 20 * time.Second},
		"a client's timeout": {once, func(ctxType, int) error { return os.ErrDeadlineExceeded }, "i/o timeout Attempts:1 InDoubt:true", 0},
		"a panic": {job.Retry{MaxAttempts: 2}, func(ctxType, int) error { panic("no") },
			"the step panicked: no Attempts:2 InDoubt:true", 10 * time.Second},
		"Goexit": {job.Retry{MaxAttempts: 2}, func(ctxType, int) error { runtime.Goexit(); return nil },
			"the step called runtime.Goexit Attempts:2 InDoubt:true", 20 * time.Second},
		"a huge error": {once, func(ctxType, int) error { return errors.New(strings.Repeat("x", 2<<20)) },
			strings.Repeat("x", 1021) + "... Attempts:1 InDoubt:false", 0},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				kind := job.Kind[string]{Name: "flow", MaxAttempts: 3, Timeout: 5 * time.Second, Backoff: quickly}
				kind.Handle(r.q, reporting(func(ctx ctxType) error { return errOf(r.try(ctx, "s", c.retry, c.fn)) }))
				r.enqueue("a")
				r.start()
				began := time.Now()
				r.wantResult("a", "{Step:s Message:"+c.want+"}")
				kit.Eq(r, "time", time.Since(began).Round(time.Second), c.took)
			})
		})
	}
}

// A power cut between an effect and its note leaves a doubt about that step, and about no other.
func TestCrashLeavesAStepInDoubt(t *testing.T) {
	for attempts, want := range map[int]string{
		1: "first {Step:first Message:the call was cut short Attempts:1 InDoubt:true}",
		2: "first first first {Step:first Message:broken Attempts:2 InDoubt:true}",
	} {
		withRig(t, job.Config{Queue: stream.QueueConfig{Lease: 3 * time.Second, DrainTimeout: time.Second}}, func(r *rig) {
			var first string
			handler := func(ctx ctxType, j *textJob) error {
				_, err := r.try(ctx, "first", job.Retry{MaxAttempts: attempts, Backoff: quickly}, func(ctx ctxType, calls int) error {
					if calls == 1 {
						<-ctx.Done()
					}
					return errBroken
				})
				if first = describe(err); first == "" {
					return err
				}
				return reporting(func(ctx ctxType) error {
					return errOf(job.Try(ctx, "second", once, func(ctxType) (int, error) { return 0, errBroken }))
				})(ctx, j)
			}
			r.run(handler)
			r.enqueue("a")
			kit.Advance(time.Second)
			r.powerCut()
			r.run(handler)

			r.wantResult("a", "{Step:second Message:broken Attempts:1 InDoubt:false}")
			r.record(first)
			r.wantEvents(strings.Replace(want, "the call was cut short", r.cutReason(), 1))
		})
	}
}

// cutReason is the message of a step that powerCut has hit. A worker outlives its keeper, and sees the step return.
func (r *rig) cutReason() string {
	if r.client == r.eng {
		return "the call was cut short"
	}
	return "broken"
}

func TestRunNowRenewsOnlyTheStepThatAJobHasDiedOf(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			_, err := r.try(ctx, j.Args+":hotel", once, failFirst(1))
			if err != nil && j.Args == "refunds" {
				_, _ = r.try(ctx, "refund", once, failFirst(0))
			}
			if err != nil {
				return fmt.Errorf("trip: %w", err)
			}
			return j.Finish(ctx, "booked")
		})
		for _, id := range []string{"dies", "refunds"} {
			r.enqueue(id)
			r.wantJob(id, stream.JobDead, 1, `:hotel" has failed in attempt 1: broken`)
		}

		r.retryAll(2)
		r.wantResult("dies", "booked")
		r.wantJob("refunds", stream.JobDead, 1, "broken; the handler has gone on")
		r.wantEvents("dies:hotel refunds:hotel refund dies:hotel")
	})
}

// The handler goes on to a refund although the kind's timeout has ended its context.
func TestStepStaysFailedAfterARefundByAChild(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		job.Kind[string]{Name: "flow", Timeout: 10 * time.Second}.Handle(r.q, func(ctx ctxType, _ *textJob) error {
			_, err := r.try(ctx, "ship", once, takes(time.Minute))
			return cmp.Or(errOf(job.All[struct{}](ctx, "refund", r.squareOf(1))), err)
		})
		square.Handle(r.q, func(ctxType, *job.Job[int]) error { return nil })
		r.start()
		kit.Says(r, r.enqueue("a").Wait(r.Context()), job.ErrDead, "may have had its effect")
		r.retryAll(1)
		r.wantJob("a", stream.JobDead, 1, "ship")
		r.wantEvents("ship")
	})
}

func TestRescheduleMovesTheRetryOfAStep(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error { return errOf(r.try(ctx, "s", job.Retry{}, failFirst(1))) })
		r.enqueue("a")
		kit.Advance(time.Second)
		kit.Must(r.q.Jobs().Reschedule(r.Context(), stream.JobFilter{ID: "a"}, time.Now().Add(time.Second)))(r)
		kit.Advance(2 * time.Second)
		r.wantEvents("s s")
	})
}

func TestStepValueMayGainAndLoseFields(t *testing.T) {
	type before struct{ ID, Unused string }
	type after struct {
		ID    string
		Cents int
	}
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error {
			_, _ = job.Try(ctx, "charge", job.Retry{}, value(before{ID: "old"}))
			return job.Sleep(ctx, "grace", time.Minute)
		})
		r.enqueue("a")
		kit.Advance(time.Second)
		r.deploy()
		r.run(func(ctx ctxType, j *textJob) error {
			receipt, err := job.Try(ctx, "charge", once, value(after{"new", 1}))
			return cmp.Or(err, job.Sleep(ctx, "grace", time.Minute), j.Finish(ctx, fmt.Sprint(receipt)))
		})
		r.wantResult("a", "{old 0}")
	})
}

func TestLargeStepsAndResultsWithHTML(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		page := strings.Repeat("<", 1<<20-len(`""`))
		handler := func(ctx ctxType, j *textJob) error {
			got, err := job.Try(ctx, "page", once, value(page))
			return cmp.Or(err, job.Sleep(ctx, "pause", time.Minute), j.Finish(ctx, got[len(got)-30_000:]))
		}
		r.run(handler)
		r.enqueue("<a>")
		kit.Eq(r, "arguments", string(r.get("<a>").Value), `"<a>"`)
		r.powerCut()
		r.run(handler)
		r.wantResult("<a>", page[:30_000])
	})
}

func TestTokens(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		handler := func(ctx ctxType, j *textJob) error {
			j.Value = nil // this changes no token
			r.record(fmt.Sprint(j.Token(), job.Token(ctx, "a"), job.Token(ctx, "b")))
			return job.Sleep(ctx, "pause", time.Minute)
		}
		r.run(handler)
		for range 2 { // the second has the same id and the same arguments
			ticket := r.enqueue("a")
			kit.Advance(time.Second)
			r.powerCut()
			r.run(handler)
			kit.Check(r, r.stored(ticket).Wait(r.Context()))
		}

		tokens := map[string]int{}
		for token := range slices.Chunk([]byte(strings.Join(r.events, "")), 32) {
			tokens[string(token)]++
		}
		kit.Eq(r, "uses of each token", slices.Collect(maps.Values(tokens)), []int{2, 2, 2, 2, 2, 2})
		kit.Eq(r, "token outside a handler", job.Token(r.Context(), "a"), "")
	})
}
