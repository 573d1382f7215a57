package job_test

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

func TestWorkflowOfThreeDays(t *testing.T) {
	withDaysRig(t, job.Config{Queue: stream.QueueConfig{MaxAttempts: 1, PerKey: 1}}, func(r *rig) {
		handler := func(ctx ctxType, j *textJob) error {
			_, _ = r.step(ctx, "charge")
			_ = job.Sleep(ctx, "grace", 2*day)
			approver, _ := job.Await[string](ctx, "approval", 2*day)
			child := r.squareOf(7)
			child.Key = j.Key
			squares, err := job.All[int](ctx, "squares", child)
			if err != nil {
				return err
			}
			_, _ = r.step(ctx, "mail")
			return j.Finish(ctx, fmt.Sprint(approver, squares))
		}
		start := time.Now()
		r.run(handler)
		r.enqueue("a")
		for range 3 {
			kit.Advance(day)
			r.powerCut()
			r.run(handler)
		}
		r.wantEvents("charge")
		kit.Check(r, job.Signal(r.Context(), r.q, "a", "approval", "ann"))
		r.wantResult("a", "ann[{49 <nil>}]")
		r.wantEvents("charge mail")
		kit.Eq(r, "duration", time.Since(start).Round(time.Minute), 3*day)
	})
}

func TestSleepSuspendsWhateverTheHandlerDoes(t *testing.T) {
	for name, handle := range map[string]func(error) error{
		"return": func(err error) error { return err },
		"drop":   func(error) error { return nil },
		"text":   func(err error) error { return errors.New(err.Error()) },
		"reject": stream.Reject,
		"panic":  func(err error) error { panic(err) },
	} {
		withRig(t, job.Config{}, func(r *rig) {
			start := time.Now()
			r.run(func(ctx ctxType, j *textJob) error {
				r.record(time.Since(start).Round(time.Second).String())
				if err := job.Sleep(ctx, "a", time.Hour+time.Microsecond); err != nil {
					return handle(err)
				}
				return j.Finish(ctx, fmt.Sprint(j.Attempt, time.Since(start) > time.Hour))
			})
			r.enqueue(name)
			r.wantJob(name, stream.JobScheduled, 0, "")
			kit.Check(r, job.Signal(r.Context(), r.q, name, "other", 1))
			r.wantResult(name, "1 true")
			r.wantEvents("0s 1s 1h0m0s")
		})
	}
}

func TestSleepGoesByTheClockOfTheEngine(t *testing.T) {
	options := stream.Options{WallClock: func() time.Time { return time.Now().Add(-365 * day) }}
	scenario := func(r *rig) {
		start := time.Now()
		r.run(func(ctx ctxType, j *textJob) error {
			_ = job.Sleep(ctx, "none", -1)
			_ = job.Sleep(ctx, "a", time.Hour)
			_, _ = job.Await[int](ctx, "a", time.Hour)
			return j.Finish(ctx, time.Since(start).Round(time.Minute).String())
		})
		r.enqueue("a")
		r.wantResult("a", "2h0m0s")
	}
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) { runRig(t, kind, options, job.Config{}, scenario) })
}

func TestAwait(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		ctx := r.Context()
		timeouts := map[string]time.Duration{"early": -1, "late": time.Hour, "unlimited": 0, "never": -1, "wrong": 0}
		for id := range timeouts {
			r.enqueue(id)
		}
		anonymous := kit.Must(flow.Enqueue(ctx, r.q, ""))(r)
		kit.Check(r, job.Signal(ctx, r.q, "early", "answer", "first"))
		kit.Says(r, job.Signal(ctx, r.q, "early", "answer", "second"), stream.ErrSignalRefused, "another value")
		kit.Check(r, job.Signal(ctx, r.q, "wrong", "answer", 1))
		r.run(func(ctx ctxType, j *textJob) error {
			answer, err := job.Await[string](ctx, "answer", timeouts[j.Args])
			if errors.Is(err, job.ErrNoSignal) {
				answer = "timeout"
			}
			_ = job.Sleep(ctx, "answer", time.Hour)
			return j.Finish(ctx, answer)
		})
		r.wantJob("wrong", stream.JobRetrying, 1, `await "answer": wrong type`)
		kit.Says(r, anonymous.Wait(ctx), job.ErrDead, "without a stream.JobID")

		kit.Advance(30 * time.Minute)
		kit.Check(r, job.Signal(ctx, r.q, "late", "other", "this does not move the deadline"))
		kit.Advance(31 * time.Minute)
		kit.Says(r, job.Signal(ctx, r.q, "late", "answer", "too late"), stream.ErrSignalRefused, "given up waiting")
		r.wantResult("late", "timeout")
		r.wantResult("early", "first")
		r.wantResult("never", "timeout")
		kit.Advance(sized(r, 3*time.Hour, 3*day))
		kit.Check(r, job.Signal(ctx, r.q, "unlimited", "answer", "at last"))
		r.wantResult("unlimited", "at last")

		kit.Says(r, job.Signal(ctx, r.q, "unlimited", "answer", 1), stream.ErrUnknownJob, "finished")
		kit.Says(r, job.Signal(ctx, r.q, "", "answer", 1), stream.ErrUnknownJob, "empty")
		kit.Says(r, job.Signal(ctx, nil, "wrong", "answer", 1), stream.ErrInvalidConfig, "nil")
		kit.Says(r, job.Signal(ctx, r.q, "wrong", "other", make(chan int)), stream.ErrInvalidRecord, "no JSON form")
	})
}

func TestSignalDuringTheAttemptIsNotMissed(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			answer, err := job.Await[string](ctx, "answer", 0)
			if err != nil {
				return job.Signal(ctx, r.q, j.ID, "answer", "just in time")
			}
			return j.Finish(ctx, answer)
		})
		r.enqueue("a")
		r.wantResult("a", "just in time")
	})
}

func TestAllReportsEveryEnd(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{Topics: []string{"jobs", "doomed"}}}, func(r *rig) {
		ctx := r.Context()
		later := stream.NotBefore(time.Now().Add(30 * day))
		children := []stream.Record{
			r.squareOf(3), r.squareOf(-1), r.squareOf(1, later, stream.JobID("cancelled")),
			r.squareOf(1, later, stream.JobID("replaced")), r.child("a"), r.squareOf(1, later),
		}
		children[5].Topic = "doomed"
		ended := make(chan []job.Outcome[int], 1)
		r.run(func(ctx ctxType, _ *textJob) error {
			if none, err := job.All[int](ctx, "none"); len(none) > 0 || err != nil {
				r.Error(none, err)
			}
			outcomes, err := job.All[int](ctx, "some", children...)
			children = nil // only the first call counts
			if err == nil {
				ended <- outcomes
			}
			return err
		})
		r.enqueue("a")
		kit.Advance(90 * time.Minute)
		kit.Must(r.q.Jobs().Cancel(ctx, stream.JobFilter{ID: "cancelled"}))(r)
		kit.Must(square.Enqueue(ctx, r.q, 1, stream.JobID("replaced"), stream.Replace(0)))(r)
		kit.Check(r, r.client.Admin().DeleteTopic(ctx, "doomed"))
		kit.Advance(time.Hour)
		r.wantJob("a", stream.JobFinished, 1, "")

		outcomes := <-ended
		kit.Eq(r, "success", outcomes[0], job.Outcome[int]{Result: 9})
		kit.Says(r, outcomes[1].Err, job.ErrDead, `"some/00001": the job is dead: broken`)
		kit.Says(r, outcomes[2].Err, stream.ErrJobCancelled, `"cancelled"`)
		kit.Says(r, outcomes[3].Err, stream.ErrJobCancelled, `"replaced"`)
		kit.Says(r, outcomes[4].Err, stream.ErrUnknownJob, `"duplicate"`)
		kit.Says(r, outcomes[5].Err, stream.ErrUnknownJob, `"removed"`)
	})
}

func TestAllWithDamagedNotes(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			_ = j.Save(ctx, "all:a", fmt.Appendf(nil, `{"children":%s}`, j.Args))
			outcomes, err := job.All[int](ctx, "a")
			if err != nil {
				return err
			}
			return j.Finish(ctx, fmt.Sprint(errors.Is(outcomes[0].Err, stream.ErrUnknownJob)))
		})
		r.enqueue("1")
		r.enqueue("-1")
		r.wantResult("1", "true")
		r.wantJob("-1", stream.JobRetrying, 1, "counts -1 children")
	})
}

func TestResultOfAChildWithAnotherTypeIsKept(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Attempt == 1 {
				_, _ = job.All[string](ctx, "a", r.squareOf(3))
				return nil
			}
			outcomes, _ := job.All[int](ctx, "a")
			return j.Finish(ctx, fmt.Sprint(outcomes))
		})
		r.enqueue("a")
		r.wantJob("a", stream.JobRetrying, 1, "the result of child 0: wrong type")
		r.wantResult("a", "[{9 <nil>}]")
	})
}

func TestTenThousandChildren(t *testing.T) {
	kit.Slow(t)
	withRig(t, job.Config{Workers: 64, Topic: stream.TopicConfig{Partitions: 2}}, func(r *rig) {
		var children []stream.Record
		for i := range sized(r, 300, 10_000) {
			children = append(children, r.squareOf(i))
		}
		r.run(func(ctx ctxType, j *textJob) error {
			r.record("parent")
			outcomes, err := job.All[int](ctx, "squares", children...)
			for i, outcome := range outcomes {
				if outcome != (job.Outcome[int]{Result: i * i}) {
					return stream.Reject(fmt.Errorf("child %d: %v", i, outcome))
				}
			}
			if err != nil {
				return err
			}
			return j.Finish(ctx, fmt.Sprint(len(outcomes)))
		})
		r.enqueue("a")
		r.wantResult("a", fmt.Sprint(len(children)))
		kit.Eq(r, "at most two runs", len(r.events) <= 2, true)
		kit.Eq(r, "the caller's headers", len(children[0].Headers), 2)
	})
}

// Power cuts hit workflows that have every feature, and whose children are workflows too.
func TestWorkflowsUnderPowerCuts(t *testing.T) {
	kit.Slow(t)
	random := kit.Rand(t)
	config := job.Config{Workers: 4, Queue: stream.QueueConfig{PerKey: 1, MaxAttempts: -1}}
	scenario := func(r *rig) {
		saved := map[string]bool{}
		handler := func(q *job.Queue) func(ctxType, *textJob) error {
			return func(ctx ctxType, j *textJob) error { return r.runTree(ctx, q, j, saved) }
		}
		r.run(handler(r.q))
		r.enqueue("a")
		for cut := range 12 {
			time.Sleep(time.Duration(random.IntN(6)) * 500 * time.Millisecond) // the cut races with what is due now
			if cut == 6 {
				kit.Check(r, job.Signal(r.Context(), r.q, "a", "go", "!"))
			}
			r.powerCut()
			r.run(handler(r.q))
		}
		r.wantResult("a", "a(a0(a00a01)a1(a10a11))!")
		r.wantResult("last", "last")
		finished := 0
		for range r.q.Jobs().List(r.Context(), stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
			finished++
		}
		kit.Eq(r, "finished jobs", finished, 8)
	}
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		rounds := kit.Rounds(3, 200)
		if kind.IsElected() { // a new keeper costs more than a restart
			rounds = kit.Rounds(1, 5)
		}
		for range rounds {
			runRig(t, kind, stream.Options{}, config, scenario)
		}
	})
}

// runTree has a job with a short name start two children. saved has the steps that have returned, and r.mu guards it.
func (r *rig) runTree(ctx ctxType, q *job.Queue, j *textJob, saved map[string]bool) error {
	text, err := job.Try(ctx, "name", job.Retry{}, func(ctxType) (string, error) {
		time.Sleep(time.Second)
		r.mu.Lock()
		defer r.mu.Unlock()
		if saved[j.Args] {
			r.Errorf("the step of %s has run again", j.Args)
		}
		return j.Args, nil
	})
	if err != nil {
		return err
	}
	r.mu.Lock()
	saved[j.Args] = true
	r.mu.Unlock()
	_ = job.Progress(ctx, text)
	_ = job.Sleep(ctx, "pause", time.Second)

	if len(j.Args) < 3 {
		left, _ := flow.Record(q, j.Args+"0")
		right, _ := flow.Record(q, j.Args+"1")
		left.Key = j.Key
		outcomes, _ := job.All[string](ctx, "halves", left, right)
		var parts []string
		for _, outcome := range outcomes {
			parts = append(parts, outcome.Result)
		}
		text += "(" + strings.Join(parts, "") + ")"
	}
	if j.Args != "a" {
		return j.Finish(ctx, text)
	}
	mark, _ := job.Await[string](ctx, "go", 0)
	last, _ := flow.Record(q, "last", stream.JobID("last"))
	return j.Finish(ctx, text+mark, last)
}

func TestParentAndChildAreRevivedInTurn(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		isRepaired := false
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "child" && !isRepaired {
				return stream.Reject(errBroken)
			} else if j.Args == "child" {
				return j.Finish(ctx, "repaired")
			}
			outcomes, err := job.All[string](ctx, "a", kit.Must(flow.Record(r.q, "child", stream.JobID("child")))(r))
			if err != nil {
				return err
			}
			if outcomes[0].Err != nil {
				return stream.Reject(outcomes[0].Err)
			}
			return j.Finish(ctx, outcomes[0].Result)
		})
		kit.Says(r, r.enqueue("parent").Wait(r.Context()), job.ErrDead, "broken")
		isRepaired = true
		for _, id := range []string{"child", "parent"} {
			kit.Must(r.q.Jobs().RunNow(r.Context(), stream.JobFilter{ID: id}))(r)
			r.wantResult(id, "repaired")
			kit.Advance(time.Second)
		}
	})
}

// hookedContext calls a function when it is asked for a value that it does not have.
type hookedContext struct {
	ctxType
	onMiss func()
}

func (c hookedContext) Value(key any) any {
	value := c.ctxType.Value(key)
	if value == nil {
		c.onMiss()
	}
	return value
}

// Await asks its context whether it is inside a step, after it has read its note and before it reads the signal.
func TestSignalThatCannotBeReadIsNotAMissingOne(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		errs := make(chan error, 1)
		r.run(func(ctx ctxType, j *textJob) error {
			_ = j.Save(ctx, "await:a", []byte("{}"))
			endLease := func() { _ = j.Delivery.Finish(ctx, nil) }
			errs <- errOf(job.Await[int](hookedContext{ctx, endLease}, "a", 0))
			return nil
		})
		r.enqueue("a")
		kit.Says(r, <-errs, stream.ErrLeaseLost, "")
	})
}

func TestSignalAfterTheDeadlineDoesNotCount(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		handler := func(ctx ctxType, j *textJob) error {
			answer, err := job.Await[string](ctx, "approval", time.Minute)
			if errors.Is(err, job.ErrNoSignal) {
				return j.Finish(ctx, "nobody")
			}
			return cmp.Or(err, j.Finish(ctx, answer))
		}
		r.run(handler)
		r.enqueue("in time")
		r.enqueue("late")
		kit.Advance(time.Second)
		r.deploy() // no worker is there until both signals are

		kit.Check(r, job.Signal(r.Context(), r.q, "in time", "approval", "ann"))
		kit.Check(r, job.Signal(r.Context(), r.q, "in time", "approval", "ann"))
		kit.Is(r, job.Signal(r.Context(), r.q, "in time", "approval", "cem"), stream.ErrSignalRefused)
		kit.Check(r, job.Signal(r.Context(), r.q, "in time", "aproval", "ann"))
		kit.Advance(time.Minute)
		kit.Check(r, job.Signal(r.Context(), r.q, "in time", "approval", "ann"))
		kit.Is(r, job.Signal(r.Context(), r.q, "late", "approval", "bob"), stream.ErrSignalRefused)
		r.run(handler)

		r.wantResult("in time", "ann")
		r.wantResult("late", "nobody")
		r.wantLog(1, "without reading a signal")
		r.wantLog(1, "without reading a signal", "signal=aproval")
	})
}

// Each signal races with an Await that does not wait.
func TestSignalThatIsAcceptedReachesAPoll(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		polls := make(chan string)
		r.run(func(ctx ctxType, j *textJob) error {
			if r.count(j.ID) == 0 {
				r.record(j.ID)
				polls <- j.ID
			}
			answer, err := job.Await[string](ctx, "go", -1)
			if err != nil && !errors.Is(err, job.ErrNoSignal) {
				return err
			}
			return cmp.Or(job.Sleep(ctx, "rest", time.Second), j.Finish(ctx, answer))
		})
		for i := range 20 {
			r.enqueue(fmt.Sprint(i))
			id := <-polls
			want := "yes"
			if err := job.Signal(r.Context(), r.q, id, "go", want); err != nil {
				kit.Is(r, err, stream.ErrSignalRefused)
				want = ""
			}
			r.wantResult(id, want)
		}
	})
}

func TestSleepStaysOverWhenTheClockIsSetBack(t *testing.T) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		var skew atomic.Int64
		options := stream.Options{WallClock: func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }}
		runRig(t, kind, options, job.Config{}, func(r *rig) {
			r.run(func(ctx ctxType, j *textJob) error {
				if err := job.Sleep(ctx, "grace", time.Second); err != nil {
					return err
				}
				answer, err := job.Await[string](ctx, "approval", 0)
				return cmp.Or(err, j.Finish(ctx, answer))
			})
			r.enqueue("a")
			kit.Advance(time.Minute)
			skew.Store(int64(-time.Hour))
			kit.Check(r, job.Signal(r.Context(), r.q, "a", "approval", "ann"))
			r.wantJob("a", stream.JobFinished, 1, "")
		})
	})
}

// family is a handler for a chain of generations, such as "a", "a/child" and "a/child/child". The last fails while isBroken is set,
// and each parent dies of its child.
func (r *rig) family(isBroken *atomic.Bool) func(ctxType, *textJob) error {
	return func(ctx ctxType, j *textJob) error {
		if strings.Count(j.Args, "/") == 2 {
			time.Sleep(time.Second)
			return map[bool]error{true: stream.Reject(errBroken)}[isBroken.Load()]
		}
		name := j.Args + "/child"
		outcomes, err := job.All[struct{}](ctx, "child", kit.Must(flow.Record(r.q, name, stream.JobID(name)))(r))
		if err != nil {
			return err
		}
		if outcomes[0].Err != nil {
			return stream.Reject(outcomes[0].Err)
		}
		return nil
	}
}

// (G23)
func TestFamilyComesBackInAnyOrder(t *testing.T) {
	byID := func(ids ...string) func(*rig) {
		return func(r *rig) {
			kit.Check(r, r.q.Jobs().Pause(r.Context()))
			for _, id := range ids {
				r.runNow(stream.JobFilter{ID: id}, 1)
			}
			kit.Check(r, r.q.Jobs().Resume(r.Context()))
		}
	}
	for name, revive := range map[string]func(*rig){
		"retry all":      func(r *rig) { r.retryAll(3) },
		"parents first":  byID("a", "a/child", "a/child/child"),
		"children first": byID("a/child/child", "a/child", "a"),
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{Workers: 4, Topic: stream.TopicConfig{Partitions: 3}}, func(r *rig) {
				var isBroken atomic.Bool
				isBroken.Store(true)
				r.run(r.family(&isBroken))
				kit.Says(r, r.enqueue("a").Wait(r.Context()), job.ErrDead, "broken")
				revive(r)
				kit.Advance(5 * time.Second)
				r.wantJob("a", stream.JobDead, 1, "broken")

				isBroken.Store(false)
				revive(r)
				kit.Advance(5 * time.Second)
				r.wantJob("a", stream.JobFinished, 1, "")
			})
		})
	}
}

// The child succeeds while its parent is open. That parent has acted on the death, and sees the success only after its own.
func TestOpenParentKeepsTheDeathOfItsChild(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "child" {
				_, err := r.try(ctx, "work", once, failFirst(1))
				return err
			}
			outcomes, err := job.All[struct{}](ctx, "child", kit.Must(flow.Record(r.q, "child", stream.JobID("child")))(r))
			if err := cmp.Or(err, job.Sleep(ctx, "pause", time.Minute)); err != nil {
				return err
			}
			if outcomes[0].Err != nil {
				return stream.Reject(outcomes[0].Err)
			}
			return nil
		})
		parent := r.enqueue("parent")
		kit.Advance(time.Second)
		r.retryAll(1)
		r.wantJob("child", stream.JobFinished, 1, "")
		kit.Says(r, parent.Wait(r.Context()), job.ErrDead, "broken")
		r.retryAll(1)
		r.wantJob("parent", stream.JobFinished, 1, "")
	})
}
