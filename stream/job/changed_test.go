package job_test

import (
	"cmp"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// runScript makes the calls of a script, such as "a b sleep:1". "+a" is a step with RunInOldJobs, "a/b" has the step b inside a, "&a" is a
// step on a goroutine that takes a moment to start, and "!a" a step that fails once.
func (r *rig) runScript(ctx ctxType, j *textJob, script string) error {
	var branches sync.WaitGroup
	defer branches.Wait()
	for call := range strings.FieldsSeq(script) {
		var err error
		switch outer, inner, isOuter := strings.Cut(call, "/"); {
		case strings.HasPrefix(call, "sleep"):
			err = job.Sleep(ctx, call, time.Minute)
		case call[0] == '+':
			_, err = r.try(ctx, call[1:], job.Retry{RunInOldJobs: true}, failFirst(0))
		case call[0] == '!':
			_, err = r.try(ctx, call[1:], job.Retry{}, failFirst(1))
		case call[0] == '&':
			branches.Go(func() {
				time.Sleep(100 * time.Millisecond)
				_, _ = r.step(ctx, call[1:])
			})
		case strings.HasPrefix(call, "all"):
			_, err = job.All[int](ctx, call, r.squareOf(2))
		case call == "nested": // the inner step is not given the context of the outer one
			_, err = r.try(ctx, call, job.Retry{}, func(ctxType, int) error { return errOf(r.step(ctx, "inner")) })
		case call == "join":
			branches.Wait()
		case call == "fail":
			err = errBroken
		case isOuter:
			_, err = r.try(ctx, outer, job.Retry{}, func(ctx ctxType, _ int) error { return errOf(r.step(ctx, inner)) })
		default:
			_, err = r.step(ctx, call)
		}
		if err != nil {
			return err
		}
	}
	return j.Finish(ctx, "done")
}

// Each of these functions counts as another build of the program.
func (r *rig) runOld(script string) {
	r.run(func(ctx ctxType, j *textJob) error { return r.runScript(ctx, j, script) })
}

func (r *rig) runNew(script string) {
	r.run(func(ctx ctxType, j *textJob) error { return r.runScript(ctx, j, script) })
}

// (G30)
func TestNewStepBeforeTheLastSavedCall(t *testing.T) {
	for name, c := range map[string]struct{ old, new, events, refused string }{
		"renamed":                        {"charge sleep ship", "pay sleep ship", "charge", "pay"},
		"renamed while it retries":       {"a !charge", "a pay", "a charge", "pay"},
		"inserted":                       {"charge sleep ship", "charge reserve sleep ship", "charge", "reserve"},
		"last call removed":              {"charge sleep ship", "charge ship", "charge", "ship"},
		"renamed after a new wait":       {"charge sleep ship", "sleep:new pay sleep ship", "charge", "pay"},
		"renamed after an allowed one":   {"charge sleep ship", "+reserve pay sleep ship", "charge reserve", "pay"},
		"renamed after two allowed ones": {"charge sleep ship", "+x +y pay sleep ship", "charge x y", "pay"},
		"children renamed":               {"charge all sleep", "charge all:new sleep", "charge", "all:new"},

		"inner step with the handler's context": {"nested fail", "nested ship", "nested inner ship", ""},
		"children appended":                     {"charge sleep", "charge sleep all ship", "charge ship", ""},
		"unchanged":                             {"charge sleep ship", "charge sleep ship", "charge ship", ""},
		"appended":                              {"charge sleep", "charge sleep ship sleep:2 mail", "charge ship mail", ""},
		"removed and reordered":                 {"a b c sleep ship", "c a sleep ship", "a b c ship", ""},
		"allowed":                               {"charge sleep ship", "charge +reserve sleep ship", "charge reserve ship", ""},
		"allowed in place of the last":          {"charge sleep ship", "charge +reserve ship", "charge reserve ship", ""},
		"steps inside the last call":            {"pack/label fail", "pack/label ship", "pack label ship", ""},
		"last call in a branch":                 {"a &b join fail", "a &b ship join", "a b ship", ""},
		"new step in a branch":                  {"charge sleep", "&reserve join charge sleep", "charge reserve", ""},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.enqueue("order")
				r.runOld(c.old)
				kit.Advance(time.Second)
				r.deploy()
				r.runNew(c.new)
				kit.Advance(4 * time.Minute)
				r.wantEvents(c.events)
				if c.refused == "" {
					r.wantResult("order", "done")
					return
				}
				kit.Contains(r, r.get("order").LastError, `"`+c.refused+`": `+job.ErrNewStep.Error())
				r.deploy()
				r.runOld(c.old)
				r.wantResult("order", "done")
			})
		})
	}
}

// The service has been stopped, so the retry is due.
func TestRunNowThatNamesTheErrorCoversAJobThatIsReady(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("order")
		r.runOld("charge fail")
		kit.Advance(time.Second / 2)
		r.deploy()
		r.runNew("reserve charge")
		kit.Advance(70 * time.Second)
		r.deploy()
		kit.Advance(time.Minute)
		r.wantJob("order", stream.JobReady, 2, job.ErrNewStep.Error())
		r.runNow(stream.JobFilter{Error: job.ErrNewStep.Error()}, 1)
		r.runNew("reserve charge")
		r.wantResult("order", "done")
		r.wantEvents("charge reserve")
	})
}

func TestRunNowThatNamesTheErrorAllowsNewStepsOnce(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("order")
		r.runOld("charge sleep")
		kit.Advance(time.Second)
		r.deploy()
		r.runNew("reserve insure charge sleep ship sleep:2")
		kit.Advance(70 * time.Second)
		r.runNow(stream.JobFilter{ID: "order"}, 1)
		r.wantJob("order", stream.JobRetrying, 2, job.ErrNewStep.Error())
		kit.Advance(5 * time.Second)
		r.runNow(stream.JobFilter{Error: job.ErrNewStep.Error()}, 1)
		kit.Advance(5 * time.Second)
		r.wantEvents("charge reserve insure ship")

		r.deploy()
		r.runOld("reserve insure charge sleep send sleep:2")
		kit.Advance(90 * time.Second)
		kit.Contains(r, r.get("order").LastError, `step "send"`)
	})
}

// The loop comes to its items in another order in each attempt, also after a restart.
func TestOneBuildMayComeToItsStepsInAnyOrder(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("order")
		r.runOld("a sleep:a b sleep:b")
		kit.Advance(time.Second)
		r.powerCut()
		r.runOld("b sleep:b a sleep:a")
		r.wantResult("order", "done")
		r.wantEvents("a b")
	})
}

func TestRehearsalAcceptsAStepThatMayRunInOldJobs(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("order")
		r.runOld("charge sleep")
		kit.Advance(time.Second)
		for script, want := range map[string]int{"charge +reserve sleep": 0, "charge reserve sleep": 1} {
			findings := r.rehearse(func(q *job.Queue) {
				flow.Handle(q, func(ctx ctxType, j *textJob) error { return r.runScript(ctx, j, script) })
			})
			kit.Eq(r, "findings of "+script, len(findings), want)
		}
	})
}

// The job has reported a failure in a step of its own, and died. After the repair it never comes to that step again.
func TestRepairAfterADeployPutsAJobOnAnotherPath(t *testing.T) {
	for name, c := range map[string]struct {
		work   func(r *rig, ctx ctxType) (failure, err error)
		repair func(r *rig)
	}{
		"step": {
			func(r *rig, ctx ctxType) (failure, err error) {
				_, err = r.try(ctx, "ship", once, failFirst(1))
				if _, hasFailed := errors.AsType[*job.StepError](err); hasFailed {
					return err, nil
				}
				return nil, err
			},
			func(r *rig) { kit.Check(r, r.retryStep("order")) },
		},
		"child first":  {allOfADeadChild, func(r *rig) { r.reviveInTurn("child", "order") }},
		"both at once": {allOfADeadChild, func(r *rig) { r.runNow(deadJobs, 2) }},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				handle := func(ctx ctxType, j *textJob) error {
					failure, err := c.work(r, ctx)
					if failure != nil {
						return cmp.Or(errOf(r.step(ctx, "alert")), errOf(r.step(ctx, "page")), stream.Reject(failure))
					}
					if err != nil {
						return err
					}
					return cmp.Or(job.Sleep(ctx, "rest", time.Minute), errOf(r.step(ctx, "mail")), j.Finish(ctx, "done"))
				}
				r.enqueue("order")
				r.handleOrders()
				r.run(func(ctx ctxType, j *textJob) error { return handle(ctx, j) })
				kit.Eq(r, "state", r.get("order").State, stream.JobDead)
				r.deploy()
				r.handleOrders()
				r.run(func(ctx ctxType, j *textJob) error { return handle(ctx, j) })
				c.repair(r)
				kit.Advance(10 * time.Second)
				r.deploy()
				r.run(func(ctx ctxType, j *textJob) error { return handle(ctx, j) })
				r.wantResult("order", "done")
				r.wantLog(0, job.ErrNewStep.Error())
			})
		})
	}
}

func allOfADeadChild(r *rig, ctx ctxType) (failure, err error) {
	outcomes, err := job.All[struct{}](ctx, "all", kit.Must(invoice.Record(r.q, "dies", stream.JobID("child")))(r))
	if err != nil {
		return nil, err
	}
	return outcomes[0].Err, nil
}

func (r *rig) reviveInTurn(ids ...string) {
	for _, id := range ids {
		r.runNow(stream.JobFilter{ID: id}, 1)
		kit.Advance(time.Second)
	}
}
