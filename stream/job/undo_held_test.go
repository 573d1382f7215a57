package job_test

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// This file has the undos that could reverse the work of a later job. (G28)

const heldLate = "late undo waits for an operator"

var (
	holding   = job.Config{Workers: 4, Topic: stream.TopicConfig{Partitions: 3}, Queue: stream.QueueConfig{HoldLateUndos: true}}
	heldUndos = stream.JobFilter{Error: "late undo is held"} // the text is stored, and must not change
)

func filterOf(j stream.Job) stream.JobFilter {
	return stream.JobFilter{Topic: j.Topic, Partition: &j.Partition, Offset: &j.Offset}
}

// enqueueAgain gives an id a further job, without replacing the last.
func (r *rig) enqueueAgain(id, args string) {
	kit.Advance(time.Second)
	kit.Must(flow.Enqueue(r.Context(), r.q, args, stream.JobID(id)))(r)
	kit.Advance(time.Second)
}

// The first order has charged and died, and the second has shipped.
func TestDeadJobStaysDeadAfterALaterSuccess(t *testing.T) {
	kit.Slow(t)
	withHistories(t, func(r *rig) {
		r.record("ship 2") // so it does not die
		first := r.dieFirst()
		r.enqueueAgain("order", "2")
		kit.Advance(4 * time.Minute)
		r.powerCut()
		r.handleRefunds()
		r.run(r.order)
		r.retryAll(0)
		r.runNow(stream.JobFilter{ID: "order"}, 0)
		r.wantLog(2, "job stays dead", "id=order")
		kit.Eq(r, "tries to ship", r.count("ship 1"), 1)

		r.cancel(filterOf(first), 1)
		r.wantUndone("1/child", "1/token")
		r.wantLog(2, heldLate, "id=order")
	})
}

func TestOffsetRevivesAJobAfterALaterSuccess(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{KeepFinished: -1}}, func(r *rig) {
		r.run(func(_ ctxType, j *textJob) error {
			r.record(j.Args)
			if j.Args != "good" && r.count(j.Args) == 1 {
				return stream.Reject(errBroken)
			}
			return nil
		})
		r.enqueueAgain("order", "first")
		first := r.get("order")
		r.enqueueAgain("order", "good")
		r.enqueueAgain("order", "last") // the success was before it
		for j, err := range r.q.Jobs().List(r.Context(), stream.JobFilter{}) {
			kit.Check(r, err)
			kit.Eq(r, "HasLaterSuccess", j.HasLaterSuccess, j.Offset == first.Offset)
		}
		r.retryAll(1)
		r.settled("first good last last")
		r.runNow(filterOf(first), 1)
		r.settled("first good last last first")
	})
}

// The dead parent is dropped as a duplicate, so no history has its id when its child succeeds.
func TestLateUndoOfAnOrphanIsHeldIfItNamesTheParent(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.handleRefunds()
		r.run(func(ctx ctxType, j *textJob) error {
			switch {
			case j.Args == "first":
				return cmp.Or(errOf(job.All[struct{}](ctx, "all", r.child("part"))), stream.Reject(errBroken))
			case j.Args == "rest":
				return job.Sleep(ctx, "rest", time.Hour)
			case r.count("mended") == 0:
				return stream.Reject(errBroken)
			}
			return cmp.Or(r.undoByToken(ctx, "by id", "order"), r.undoByToken(ctx, "by token", "token"))
		})
		r.enqueueAgain("order", "first")
		r.enqueueAgain("order", "rest")
		r.runNow(stream.JobFilter{ID: "order", States: []stream.JobState{stream.JobDead}}, 0)
		kit.Advance(time.Second)
		r.record("mended")
		r.retryAll(1)
		r.wantUndone("token")
		r.wantLog(1, heldLate, "id=order")
	})
}

func TestHeldUndosBlockNothingAndWaitForTheOperator(t *testing.T) {
	withRig(t, holding, func(r *rig) {
		first := r.dieTwice()
		r.retryAll(1)
		kit.Advance(5 * time.Second)
		kit.Eq(r, "the second order has run again", r.count("ship 2") > 1, true)
		r.wantLog(4, heldLate, "id=order")
		r.wantLog(0, "holds back the others")
		r.powerCut()
		r.handleRefunds()
		r.run(r.order)
		r.retryAll(0)
		r.runNow(stream.JobFilter{Kind: "refund"}, 0)
		r.runNow(stream.JobFilter{Error: "cancel"}, 0) // which the reason of a held undo happens to contain
		r.wantUndone()
		kit.Eq(r, "held undos", strings.Count(r.undosOf(first), "held late undo is held"), 4)

		held := map[string]stream.JobFilter{}
		for j, err := range r.q.Jobs().List(r.Context(), heldUndos) {
			kit.Check(r, err)
			held[string(j.Value)] = filterOf(j)
		}
		r.cancel(held[`"1/id"`], 1)
		r.runNow(held[`"1/token"`], 1)
		r.cancel(stream.JobFilter{States: []stream.JobState{stream.JobReady, stream.JobInWork}}, 0)
		r.wantUndone("1/token")
		r.runNow(heldUndos, 2)
		r.wantUndone("1/after", "1/child", "1/token")
	})
}

// In each case the job "a" has one undo. "order" and "group" are its parents, and "top" is the parent of "group".
func TestWhichUndosAreLate(t *testing.T) {
	cancel := func(r *rig, id string) { r.cancel(stream.JobFilter{ID: id}, 1) }
	cancelAfter := func(args string) func(*rig, stream.Job) {
		return func(r *rig, first stream.Job) {
			r.enqueueAgain("a", args)
			r.cancel(filterOf(first), 1)
		}
	}
	cancelBefore := func(args string) func(*rig, stream.Job) {
		return func(r *rig, first stream.Job) {
			cancel(r, first.ID)
			r.enqueueAgain(first.ID, args)
		}
	}
	replace := func(r *rig, first stream.Job) { r.replace(first.ID) }
	for name, c := range map[string]struct {
		id, args          string
		then              func(r *rig, first stream.Job)
		isLate, noHistory bool
	}{
		"replaced":                         {id: "a", args: "undo, rest", then: replace},
		"dead and replaced":                {id: "a", args: "undo, die", then: replace},
		"cancelled before the next":        {id: "a", args: "undo, die", then: cancelBefore("new")},
		"cancelled beside an open job":     {id: "a", args: "undo, die", then: cancelAfter("rest"), isLate: true},
		"cancelled beside a dead job":      {id: "a", args: "undo, die", then: cancelAfter("die"), isLate: true},
		"cancelled after a success":        {id: "a", args: "undo, die", then: cancelAfter("new"), isLate: true, noHistory: true},
		"parent replaced":                  {id: "order", then: replace},
		"parent forgotten":                 {id: "order", then: cancelBefore("new"), isLate: true, noHistory: true},
		"parent cancelled":                 {id: "order", then: func(r *rig, _ stream.Job) { cancel(r, "order") }},
		"parent cancelled, next succeeded": {id: "order", then: cancelBefore("new"), isLate: true},
		"parent cancelled, next open":      {id: "order", then: cancelBefore("rest"), isLate: true},
		"grandparent replaced":             {id: "top", then: replace},
		"middle cancelled":                 {id: "top", then: func(r *rig, _ stream.Job) { cancel(r, "group") }},
		"middle cancelled, next succeeded": {id: "top", isLate: true, then: func(r *rig, _ stream.Job) {
			cancelBefore("new")(r, r.get("group"))
		}},
		"middle replaced": {id: "top", then: func(r *rig, _ stream.Job) { r.replace("group") }},
		"tree cancelled before the next": {id: "top", then: func(r *rig, _ stream.Job) {
			r.cancelTree("top", 3)
			kit.Must(flow.Enqueue(r.Context(), r.q, "rest", stream.JobID("top")))(r)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			config := holding
			config.Queue.HoldLateUndos = false
			if c.noHistory {
				config.Queue.KeepFinished = -1
			}
			withDaysRig(t, config, func(r *rig) {
				r.handleRefunds()
				r.run(r.actOnArguments)
				r.enqueueAgain(c.id, "new") // an earlier success makes no undo late
				r.enqueueAgain(c.id, cmp.Or(c.args, c.id))
				c.then(r, r.get(c.id))
				if c.isLate {
					r.wantUndone()
					r.wantLog(1, heldLate, "undo=release")
					r.runNow(heldUndos, 1)
				} else {
					r.wantLog(0, "later job")
				}
				r.wantUndone("a")
			})
		})
	}
}

// actOnArguments is the handler of TestWhichUndosAreLate.
func (r *rig) actOnArguments(ctx ctxType, j *textJob) error {
	switch j.Args {
	case "top":
		return errOf(job.All[struct{}](ctx, "all", r.child("group")))
	case "order", "group":
		return errOf(job.All[struct{}](ctx, "all", r.child("a")))
	case "a":
		return cmp.Or(r.undo(ctx, "release", "a"), job.Sleep(ctx, "work", 20*time.Second))
	case "undo, rest":
		return cmp.Or(r.undo(ctx, "release", "a"), job.Sleep(ctx, "rest", time.Hour))
	case "undo, die":
		return cmp.Or(r.undo(ctx, "release", "a"), stream.Reject(errBroken))
	case "rest":
		return job.Sleep(ctx, "rest", time.Hour)
	case "die":
		return stream.Reject(errBroken)
	}
	return nil
}

func TestUndoBecomesLateWhileItWaitsForARetry(t *testing.T) {
	withRig(t, holding, func(r *rig) {
		refund.Handle(r.q, func(ctxType, *textJob) error {
			r.record("refund")
			return errBroken
		})
		r.run(r.actOnArguments)
		r.enqueueAgain("order", "order")
		r.cancel(stream.JobFilter{ID: "order"}, 1)
		kit.Advance(30 * time.Second)
		r.enqueueAgain("order", "new")
		kit.Advance(2 * time.Minute)
		r.wantEvents("refund")
		r.wantLog(1, heldLate, "id=order")
	})
}

// Each undo is enqueued behind the backlog, and is held only when its turn has come.
func TestRevivedJobDoesNotWaitForUndosThatWillBeHeld(t *testing.T) {
	withRig(t, job.Config{Queue: holding.Queue}, func(r *rig) {
		r.dieTwice()
		for range 30 {
			kit.Must(refund.Enqueue(r.Context(), r.q, "backlog"))(r)
		}
		r.retryAll(1)
		kit.Advance(15 * time.Second)
		kit.Eq(r, "tries to ship", r.count("ship 2"), 2)
	})
}

// A script cancels all dead jobs twice. The first run holds the late undos of a dead order.
func TestCancelSparesDeadUndosUnlessItNamesThem(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.record("ship 2") // so it does not die
		r.dieFirst()
		r.enqueueAgain("order", "2")
		r.cancel(deadJobs, 1)
		kit.Advance(time.Minute)
		held := len(r.list(heldUndos))
		kit.Eq(r, "held undos", held, 2)
		r.cancel(deadJobs, 0)
		r.cancel(stream.JobFilter{Error: "undo"}, 0)
		r.cancel(heldUndos, held)
	})
}
