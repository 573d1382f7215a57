package job_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file has the undos of jobs that end after their parents, or long after their deaths. (G28)

// undosOf returns the name and the outcome of each undo in a job's timeline, and the cause of one that is dropped.
func (r *rig) undosOf(j stream.Job) string {
	var undos []string
	for _, e := range r.eventsOf(j) {
		if e.Kind == "undo-job" {
			undos = append(undos, strings.TrimSpace(e.Name+" "+e.Outcome+" "+e.Error))
		}
	}
	return strings.Join(undos, "; ")
}

// outcomesOfUndos is undosOf without the reason of a held undo.
func (r *rig) outcomesOfUndos(j stream.Job) string {
	return strings.ReplaceAll(r.undosOf(j), " "+rules.ReasonHeldUndo, "")
}

// wantUndone checks the arguments of the refunds that have ended, in any order.
func (r *rig) wantUndone(want ...string) {
	r.Helper()
	kit.Advance(time.Minute)
	r.mu.Lock()
	defer r.mu.Unlock()
	var got []string
	for _, event := range r.events {
		if args, isEnd := strings.CutSuffix(event, ">"); isEnd {
			got = append(got, args)
		}
	}
	slices.Sort(got)
	kit.Eq(r, "undone", strings.Join(got, " "), strings.Join(want, " "))
}

// booking returns a handler in which each job waits for its children. A job without any books a part after a minute, and dies at its
// first try if its id begins with "weak". So no job has an undo before then.
func (r *rig) booking(children map[string][]string) func(ctxType, *textJob) error {
	return func(ctx ctxType, j *textJob) error {
		if j.Args == "new" {
			return nil
		}
		var records []stream.Record
		for _, id := range children[j.ID] {
			records = append(records, r.child(id))
		}
		if len(records) > 0 {
			return cmp.Or(errOf(job.All[struct{}](ctx, "all", records...)), job.Sleep(ctx, "rest", 2*time.Minute))
		}
		if err := cmp.Or(job.Sleep(ctx, "wait", time.Minute), r.undo(ctx, "release", j.ID)); err != nil {
			return err
		}
		r.record(j.ID)
		if strings.HasPrefix(j.ID, "weak") && r.count(j.ID) == 1 {
			return stream.Reject(errBroken)
		}
		return j.Finish(ctx, "booked")
	}
}

func TestChildrenThatOutliveTheirParentAreUndone(t *testing.T) {
	// Without a history, nothing but the children remembers how the parent has ended.
	config := job.Config{Workers: 4, Topic: stream.TopicConfig{Partitions: 3}, Queue: stream.QueueConfig{KeepFinished: -1}}
	withRig(t, config, func(r *rig) {
		handler := r.booking(map[string][]string{"order": {"a", "group", "weak"}, "group": {"b", "c"}})
		r.enqueue("first")
		r.enqueue("order", stream.NotBefore(time.Now().Add(time.Minute)))
		r.run(handler)
		kit.Advance(time.Minute + time.Second)
		r.cancel(stream.JobFilter{ID: "order"}, 1)
		kit.Advance(time.Second)
		r.powerCut()
		r.handleRefunds()
		r.run(handler)
		kit.Advance(3 * time.Minute)
		r.wantUndone() // nor does anything say that the id has had no later job
		r.runNow(heldUndos, 3)
		r.wantUndone("a", "b", "c")
		r.retryAll(1)
		kit.Advance(time.Second)
		r.runNow(heldUndos, 1)
		r.wantUndone("a", "b", "c", "weak")
		r.wantLog(0, "do not run")
	})
}

// The queue's first undo comes after the parent's end.
func TestFirstUndoOfAQueueComesFromAnOrphan(t *testing.T) {
	for _, parent := range []string{"cancelled", "in work"} {
		t.Run(parent, func(t *testing.T) {
			withRig(t, job.Config{Workers: 4}, func(r *rig) {
				r.handleRefunds()
				r.enqueue("order")
				r.run(func(ctx ctxType, j *textJob) error {
					if parent == "in work" && j.Args == "order" {
						defer time.Sleep(2 * time.Minute)
					}
					return r.booking(map[string][]string{"order": {"a"}})(ctx, j)
				})
				kit.Advance(time.Second)
				r.cancel(stream.JobFilter{ID: "order"}, 1)
				kit.Advance(2 * time.Minute)
				r.wantUndone("a")
			})
		})
	}
}

// The children pass to the grandparent, so the history cannot say how their parent has ended.
func TestFirstUndoOfAQueueComesFromTheOrphanOfAChild(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("order")
		r.run(r.booking(map[string][]string{"order": {"group"}, "group": {"a"}}))
		kit.Advance(time.Second)
		r.cancel(stream.JobFilter{ID: "group"}, 1)
		kit.Advance(time.Minute)
		r.wantUndone("a")
	})
}

// replace gives an id a job with the arguments "new".
func (r *rig) replace(id string) {
	kit.Must(flow.Enqueue(r.Context(), r.q, "new", stream.JobID(id), stream.Replace(0)))(r)
}

// skipUndos cancels a job as --skip-undos does.
func (r *rig) skipUndos(change backend.Change, id string) {
	kit.Must(r.backend().ChangeJobs(r.Context(), "jobs", change, stream.JobFilter{ID: id}, time.Time{}))(r)
}

// The old handler goes on for a minute, and the next job of its id starts at once, since no undo is left to run.
func TestNextJobDoesNotWaitForAJobWhoseUndosAreSkipped(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.enqueue("order")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "new" {
				r.record("new")
				return nil
			}
			err := r.undo(ctx, "release", "a")
			time.Sleep(time.Minute)
			r.record("old")
			return err
		})
		kit.Advance(time.Second)
		r.skipUndos(backend.CancelTreeWithoutUndo, "order")
		r.replace("order")
		kit.Advance(time.Minute)
		r.wantEvents("new old")
	})
}

func TestChildOfADeadParentThatIsReplacedIsUndone(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("order")
		r.run(func(ctx ctxType, j *textJob) error {
			err := r.booking(map[string][]string{"order": {"weak"}})(ctx, j)
			if j.Args == "order" {
				return cmp.Or(err, stream.Reject(errBroken))
			}
			return err
		})
		kit.Advance(4 * time.Minute)
		r.wantJob("order", stream.JobDead, 1, "broken")
		r.replace("order")
		r.wantUndone("weak")
		kit.Eq(r, "the child", r.get("weak").Outcome, stream.JobCancelled)
	})
}

func TestUndoneChildKeepsItsResult(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("order")
		r.run(r.booking(map[string][]string{"order": {"a"}}))
		kit.Advance(time.Second)
		r.cancel(stream.JobFilter{ID: "order"}, 1)
		r.wantResult("a", "booked")
		r.wantUndone("a")
		kit.Eq(r, "undos", r.undosOf(r.get("a")), "release succeeded")
	})
}

// The grandchild is dead when its parent succeeds without it.
func TestIndirectDescendantHandsOverItsUndos(t *testing.T) {
	for _, isRevivedFirst := range []bool{false, true} {
		t.Run(fmt.Sprint("revived before the cancel: ", isRevivedFirst), func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.handleRefunds()
				r.enqueue("order")
				r.run(r.booking(map[string][]string{"order": {"group"}, "group": {"weak"}}))
				kit.Advance(3*time.Minute + time.Second)
				if isRevivedFirst {
					r.retryAll(1)
					r.wantUndone()
				}
				r.cancel(stream.JobFilter{ID: "order"}, 1)
				if !isRevivedFirst {
					r.wantUndone()
					r.retryAll(1)
				}
				r.wantUndone("weak")
			})
		})
	}
}

func TestChildThatOutlivesAnUncancelledParentSaysThatItsUndosAreDropped(t *testing.T) {
	for name, c := range map[string]struct {
		end   func(r *rig, ctx ctxType, j *textJob) error
		cause string
	}{
		"success": {func(*rig, ctxType, *textJob) error { return nil }, "after its parent had ended"},
		"next round": {func(r *rig, ctx ctxType, j *textJob) error {
			return j.Finish(ctx, nil, kit.Must(flow.Record(r.q, "new", stream.JobID(j.ID)))(r))
		}, "after its parent had ended"},
		"skipped undos": {func(r *rig, ctx ctxType, j *textJob) error {
			return errOf(r.backend().ChangeJobs(r.Context(), "jobs", backend.CancelWithoutUndo, stream.JobFilter{ID: j.ID}, time.Time{}))
		}, "an operator has skipped"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.handleRefunds()
				r.enqueue("order")
				r.run(func(ctx ctxType, j *textJob) error {
					err := r.booking(map[string][]string{"order": {"weak"}})(ctx, j)
					if j.Args != "order" || err != nil {
						return err
					}
					return c.end(r, ctx, j)
				})
				kit.Advance(4 * time.Minute)
				r.retryAll(1)
				r.wantUndone()
				r.wantLog(1, "its undos do not run", "id=weak", "names=[release]", c.cause)
				undos := r.undosOf(r.get("weak"))
				kit.Eq(r, undos, strings.HasPrefix(undos, "release dropped") && strings.Contains(undos, c.cause), true)
			})
		})
	}
}

// Only the first round is the child of the account. Each later one is final.
func TestLaterRoundsOfAnOrphanAreNotUndone(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("account")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.ID == "account" {
				return errOf(job.All[struct{}](ctx, "all", r.child("m")))
			}
			if err := cmp.Or(r.undo(ctx, "refund", j.Args), job.Sleep(ctx, "month", time.Minute)); err != nil || len(j.Args) == 3 {
				return err
			}
			return j.Finish(ctx, nil, kit.Must(flow.Record(r.q, j.Args+"m", stream.JobID(j.ID)))(r))
		})
		kit.Advance(time.Second)
		r.cancel(stream.JobFilter{ID: "account"}, 1)
		kit.Advance(3 * time.Minute)
		r.wantUndone("m")
		r.wantLog(0, "do not run")
	})
}

func TestDroppedUndosAreInTheLogAndTheTimeline(t *testing.T) {
	for cause, drop := range map[string]func(r *rig, j stream.Job){
		"an operator has skipped the undos":         func(r *rig, _ stream.Job) { r.skipUndos(backend.CancelWithoutUndo, "a") },
		"the dead job was dismissed after KeepDead": func(*rig, stream.Job) { kit.Advance(2 * time.Minute) },
		"the record of the job has left the log": func(r *rig, j stream.Job) {
			kit.Check(r, r.client.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{{Topic: j.Topic}: j.Offset + 1}))
		},
	} {
		t.Run(cause, func(t *testing.T) {
			withRig(t, job.Config{Queue: stream.QueueConfig{KeepDead: 2 * time.Minute, KeepFinished: 5 * time.Minute}}, func(r *rig) {
				if r.cluster != nil && strings.Contains(cause, "record") {
					r.Skip("a keeper on Kafka has a copy of the record")
				}
				r.handleRefunds()
				r.enqueue("a")
				r.run(func(ctx ctxType, j *textJob) error {
					return cmp.Or(r.undo(ctx, "first", "a"), r.undo(ctx, "second", "b"), stream.Reject(errBroken))
				})
				j := r.get("a")
				drop(r, j)
				r.wantUndone()
				r.wantLog(1, "its undos do not run", "id=a", "undos=2", "second first", cause)
				kit.Eq(r, "undos", r.undosOf(j), "second dropped "+cause+"; first dropped "+cause)
				other := j
				other.ID = "other"
				for _, err := range r.q.Jobs().Timeline(r.Context(), other) {
					kit.Is(r, err, stream.ErrUnknownJob)
				}

				kit.Advance(6 * time.Minute)
				for _, err := range r.q.Jobs().Timeline(r.Context(), j) {
					kit.Is(r, err, stream.ErrUnknownJob)
				}
			})
		})
	}
}

// order pays, and dies the first time that it tries to ship. It has one undo with a token, one that a child with a token has handed over,
// and two without. One of those two comes after a step that has taken a token for itself.
func (r *rig) order(ctx ctxType, j *textJob) error {
	if j.ID == "" {
		return r.undoByToken(ctx, "refund", j.Args+"/child")
	}
	if err := r.undo(ctx, "refund", j.Args+"/id"); err != nil {
		return err
	}
	if _, err := job.All[struct{}](ctx, "all", kit.Must(flow.Record(r.q, j.Args))(r)); err != nil {
		return err
	}
	_, err := job.Try(ctx, "check", job.Retry{}, func(ctx ctxType) (string, error) { return job.Token(ctx, "check"), nil })
	if err := cmp.Or(err, r.undo(ctx, "after", j.Args+"/after")); err != nil {
		return err
	}
	if err := r.undoByToken(ctx, "pay", j.Args+"/token"); err != nil {
		return err
	}
	r.record("ship " + j.Args)
	if r.count("ship "+j.Args) == 1 {
		return stream.Reject(errBroken)
	}
	return job.Sleep(ctx, "deliver", 2*time.Minute)
}

// dieFirst leaves a dead order.
func (r *rig) dieFirst() stream.Job {
	r.handleRefunds()
	r.run(r.order)
	kit.Must(flow.Enqueue(r.Context(), r.q, "1", stream.JobID("order")))(r)
	return r.get("order")
}

// dieTwice leaves two dead jobs with one id, and returns the first.
func (r *rig) dieTwice() stream.Job {
	first := r.dieFirst()
	kit.Must(flow.Enqueue(r.Context(), r.q, "2", stream.JobID("order")))(r)
	r.wantJob("order", stream.JobDead, 1, "broken")
	return first
}

func TestRetryAllUndoesTheJobThatItReplaces(t *testing.T) {
	withHistories(t, func(r *rig) {
		first := r.dieTwice()
		kit.Advance(2 * time.Minute)
		r.retryAll(1)
		kit.Advance(30 * time.Second)
		r.wantEvents("ship 1 ship 2 <1/token 1/token> <1/child 1/child> ship 2")
		if r.config.Queue.KeepFinished > 0 {
			kit.Eq(r, "undos", r.outcomesOfUndos(first), "pay succeeded; after held; refund succeeded; refund held")
		}
	})
}

// withHistories runs fn with a history that outlasts it, with one that forgets after a minute, and without any.
func withHistories(t *testing.T, fn func(r *rig)) {
	for _, keep := range []time.Duration{day, time.Minute, -1} {
		t.Run(fmt.Sprint("history of ", keep), func(t *testing.T) {
			withRig(t, job.Config{Workers: 4, Topic: stream.TopicConfig{Partitions: 3}, Queue: stream.QueueConfig{KeepFinished: keep}}, fn)
		})
	}
}

// The child of the first order comes back, and succeeds while the second order is open again.
func TestLateChildOfAJobThatRetryAllReplacesRunsOnlyTheUndosWithAToken(t *testing.T) {
	for _, hasHadUndos := range []bool{false, true} {
		t.Run(fmt.Sprint("the queue has had undos: ", hasHadUndos), func(t *testing.T) {
			withRig(t, job.Config{Workers: 4}, func(r *rig) {
				r.handleRefunds()
				r.run(func(ctx ctxType, j *textJob) error {
					if j.ID == "first" {
						return r.undo(ctx, "release", "first")
					}
					if r.count("mended") == 0 {
						if j.Args == "1" {
							return cmp.Or(errOf(job.All[struct{}](ctx, "all", r.child("part"))), stream.Reject(errBroken))
						}
						return stream.Reject(errBroken)
					}
					if err := job.Sleep(ctx, "work", time.Second); err != nil || j.ID == "order" {
						return err
					}
					if err := r.undo(ctx, "by id", "id"); err != nil {
						return err
					}
					return r.undoByToken(ctx, "by token", "token")
				})
				if hasHadUndos {
					r.enqueue("first")
				}
				for _, args := range []string{"1", "2"} {
					kit.Advance(time.Second)
					kit.Must(flow.Enqueue(r.Context(), r.q, args, stream.JobID("order")))(r)
				}
				kit.Advance(time.Second)
				r.record("mended")
				r.retryAll(2)
				r.wantUndone("token")
				r.wantLog(1, heldLate, "id=order")
			})
		})
	}
}

func TestJobThatGivesWayToALiveOneRunsOnlyTheUndosWithAToken(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		first := r.dieTwice()
		r.runNow(filterOf(r.get("order")), 1)
		kit.Advance(time.Second)
		r.retryAll(0)
		r.wantUndone("1/child", "1/token")
		kit.Eq(r, "undos", r.outcomesOfUndos(first), "pay succeeded; after held; refund succeeded; refund held")
	})
}

func TestRetryAllSparesAJobThatHasSucceededBetweenTwoDeadOnes(t *testing.T) {
	withHistories(t, func(r *rig) {
		r.record("ship 2") // so it does not die
		r.handleRefunds()
		r.run(r.order)
		for _, args := range []string{"1", "2", "3"} {
			kit.Must(flow.Enqueue(r.Context(), r.q, args, stream.JobID("order")))(r)
			kit.Advance(130 * time.Second)
		}
		r.retryAll(1)
		r.wantUndone()
		kit.Eq(r, "tries to ship", []int{r.count("ship 1"), r.count("ship 3")}, []int{1, 2})
	})
}

func TestDeadlineIsLoggedAlsoForADeadJobWithUndos(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		deadline := stream.NotAfter(time.Now().Add(time.Minute))
		for _, id := range []string{"seat", "parent", "plain"} {
			r.enqueue(id, deadline)
		}
		for i := range 40 {
			r.enqueue(fmt.Sprint("late-", i), deadline, stream.NotBefore(time.Now().Add(day)))
		}
		r.run(func(ctx ctxType, j *textJob) (err error) {
			switch j.ID {
			case "seat", "child":
				err = r.undo(ctx, "release", j.ID)
			case "parent":
				_, err = job.All[struct{}](ctx, "all", r.child("child"))
			}
			return cmp.Or(err, stream.Reject(errBroken))
		})
		r.wantLog(0, "deadline")
		r.wantUndone()
		r.wantJob("seat", stream.JobDead, 1, "broken")
		r.wantLog(2, "holds undos beyond its deadline", "undos=1")
		r.wantLog(0, "holds undos", "id=plain")
		r.wantLog(10, "its deadline has passed", "id=late-")

		r.cancelTree("seat", 1)
		r.cancelTree("parent", 2)
		r.wantUndone("child", "seat")
	})
}

func TestLookupOfAClosedQueueLeavesTheWarningOfHeldUndosToTheProgram(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("seat", stream.NotAfter(time.Now().Add(time.Minute)))
		r.run(func(ctx ctxType, _ *textJob) error {
			return cmp.Or(r.undo(ctx, "release", "a"), stream.Reject(errBroken))
		})
		kit.Advance(time.Second)
		r.stop()
		kit.Check(r, r.q.Close(r.Context()))
		if r.client == r.eng { // the next process has never had the program's logger
			r.eng = streamtest.PowerCut(r, r.eng)
			r.client = r.eng
		}
		kit.Advance(2 * time.Minute)
		kit.Must(stream.JobsOf(r.client, "jobs").Get(r.Context(), "seat"))(r)
		r.open()
		kit.Advance(3 * time.Minute)
		r.wantLog(1, "holds undos beyond its deadline")
	})
}

func TestQueueThatForgetsJobsWithUndosSaysSo(t *testing.T) {
	for name, forget := range map[string]func(r *rig) error{
		"its topic is deleted": func(r *rig) error { return r.client.Admin().DeleteTopic(r.Context(), "jobs") },
		"its topic is taken out": func(r *rig) error {
			return r.client.Admin().DeleteOffsets(r.Context(), "jobs", stream.TopicPartition{Topic: "jobs"})
		},
		"its offsets are set": func(r *rig) error {
			return r.client.Admin().SetOffsets(r.Context(), "jobs", stream.Offsets{{Topic: "jobs"}: {Offset: 1}})
		},
		"it is deleted": func(r *rig) error { return r.client.Admin().DeleteGroup(r.Context(), "jobs") },
	} {
		t.Run(name, func(t *testing.T) {
			withDiskRig(t, job.Config{}, func(r *rig) {
				r.enqueue("a")
				r.run(r.saga)
				kit.Advance(time.Second)
				if r.client == r.eng { // the next process has not seen the undos come
					r.powerCut()
					r.run(r.saga)
					kit.Advance(time.Second)
				}
				r.stop()
				kit.Check(r, r.q.Close(r.Context()))
				kit.Check(r, forget(r))
				_, _ = r.q.Jobs().Get(r.Context(), "a") // a closed queue learns of a deleted topic at its next call
				r.wantLog(1, "their undos, if any, do not run", "partition=jobs-0")
			})
		})
	}
}

func TestSkippedUndosStaySkippedWhenAnAncestorIsCancelled(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("order")
		r.run(func(ctx ctxType, j *textJob) error {
			if err := r.undo(ctx, "release", j.ID); err != nil {
				return err
			}
			if j.ID == "order" {
				return errOf(job.All[struct{}](ctx, "all", r.child("a")))
			}
			time.Sleep(30 * time.Second)
			return nil
		})
		kit.Advance(time.Second)
		r.skipUndos(backend.CancelWithoutUndo, "a")
		r.cancelTree("order", 1)
		r.wantUndone("order")
		r.wantLog(1, "its undos do not run", "id=a", "an operator has skipped")
	})
}
