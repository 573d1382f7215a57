package job_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// refund records its arguments at its start and at its end, a second later. With the prefix "dead" it dies at its first call.
var refund = job.Kind[string]{Name: "refund"}

func (r *rig) handleRefunds() {
	refund.Handle(r.q, func(ctx ctxType, j *textJob) error {
		r.record("<" + j.Args)
		if strings.HasPrefix(j.Args, "dead") && r.count("<"+j.Args) == 1 {
			return stream.Reject(errBroken)
		}
		time.Sleep(time.Second)
		r.record(j.Args + ">")
		return nil
	})
}

func (r *rig) undo(ctx ctxType, name string, args ...string) error {
	var records []stream.Record
	for _, text := range args {
		records = append(records, kit.Must(refund.Record(r.q, text))(r))
	}
	return job.Undo(ctx, name, records...)
}

// undoByToken is undo for a record that has a token in a header.
func (r *rig) undoByToken(ctx ctxType, name, args string) error {
	token := stream.Header{Key: "token", Value: []byte(job.Token(ctx, name))}
	return job.Undo(ctx, name, kit.Must(refund.Record(r.q, args, token))(r))
}

func (r *rig) child(id string, headers ...stream.Header) stream.Record {
	return kit.Must(flow.Record(r.q, id, append(headers, stream.JobID(id))...))(r)
}

func (r *rig) cancel(f stream.JobFilter, want int) {
	r.Helper()
	kit.Eq(r, "cancelled jobs", kit.Must(r.q.Jobs().Cancel(r.Context(), f))(r), want)
}

func (r *rig) cancelTree(id string, want int) {
	r.Helper()
	kit.Eq(r, "cancelled jobs", kit.Must(r.q.Jobs().CancelTree(r.Context(), stream.JobFilter{ID: id}))(r), want)
}

// saga has three undos and then sleeps. Its arguments name the second.
func (r *rig) saga(ctx ctxType, j *textJob) error {
	if err := cmp.Or(r.undo(ctx, "first", "a"), r.undo(ctx, "second", j.Args, "c")); err != nil {
		return err
	}
	return job.Sleep(ctx, "rest", time.Hour)
}

func TestUndosRunOnceNewestFirstAndWithoutTheHandler(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.enqueue("b")
		r.run(r.saga)
		kit.Advance(time.Second)
		r.deploy()
		r.cancel(stream.JobFilter{ID: "b"}, 1)
		r.powerCut()
		r.handleRefunds()
		r.start()
		kit.Advance(time.Minute)
		r.wantEvents("<b b> <c c> <a a>")
		kit.Eq(r, "timeline", r.timeline("b"), []string{
			"undo first succeeded", "undo second succeeded", "sleep rest waiting", "change cancelled",
			"undo-job second succeeded", "undo-job second succeeded", "undo-job first succeeded",
		})
	})
}

func TestOnlyACancelOrAReplacementUndoes(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{KeepDead: time.Minute}}, func(r *rig) {
		r.handleRefunds()
		for _, id := range []string{"succeeds", "dies", "goes on"} {
			r.enqueue(id)
		}
		r.run(func(ctx ctxType, j *textJob) error {
			if err := r.undo(ctx, "undo", j.Args); err != nil {
				return err
			}
			switch j.Args {
			case "dies":
				return stream.Reject(errBroken)
			case "goes on":
				return j.Finish(ctx, nil, kit.Must(flow.Record(r.q, "succeeds", stream.JobID(j.ID)))(r))
			}
			return nil
		})
		kit.Advance(3 * time.Minute)
		r.wantEvents("")
		r.wantLog(1, "its undos do not run")
	})
}

func TestUndosWaitForTheHandler(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			if err := r.undo(ctx, "charge", "a"); err != nil {
				return err
			}
			time.Sleep(10 * time.Second)
			r.record("charged")
			return nil
		})
		kit.Advance(time.Second)
		r.cancel(stream.JobFilter{ID: "a"}, 1)
		kit.Advance(time.Minute)
		r.wantEvents("charged <a a>")
	})
}

func TestDeadUndoHoldsBackTheRestAndTheReplacement(t *testing.T) {
	for name, c := range map[string]struct {
		goOn func(r *rig)
		want string
	}{
		"run again": {func(r *rig) { r.retryAll(1) }, "<dead <dead dead> <c c> <a a> new"},
		"dismissed": {func(r *rig) { r.cancel(stream.JobFilter{Kind: refund.Name}, 1) }, "<dead <c c> <a a> new"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{Workers: 4, Queue: stream.QueueConfig{PerKey: 1}}, func(r *rig) {
				r.handleRefunds()
				r.enqueue("dead")
				r.run(func(ctx ctxType, j *textJob) error {
					if j.Args == "new" {
						r.record("new")
						return nil
					}
					return r.saga(ctx, j)
				})
				kit.Advance(time.Second)
				kit.Must(flow.Enqueue(r.Context(), r.q, "new", stream.JobID("dead"), stream.Replace(0)))(r)
				kit.Advance(time.Minute)
				r.wantEvents("<dead")
				r.wantLog(1, "undo is dead", "id=dead", "undo=second")
				c.goOn(r)
				kit.Advance(time.Minute)
				r.wantEvents(c.want)
			})
		})
	}
}

func TestOperatorCanCancelWithoutUndoing(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("parent")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.ID == "parent" {
				return cmp.Or(r.undo(ctx, "own", "parent"), errOf(job.All[struct{}](ctx, "all", r.child("b"))))
			}
			return r.saga(ctx, j)
		})
		kit.Advance(time.Second)
		n, err := r.backend().ChangeJobs(r.Context(), "jobs", backend.CancelTreeWithoutUndo, stream.JobFilter{ID: "parent"}, time.Time{})
		kit.Eq(r, "cancelled jobs", fmt.Sprint(n, err), "2 <nil>")
		kit.Advance(time.Minute)
		r.wantEvents("")
	})
}

// The undos of the running child come first, and those of the one that has succeeded have their place in the parent.
func TestAbortUndoesTheTree(t *testing.T) {
	withRig(t, job.Config{Workers: 4, Topic: stream.TopicConfig{Partitions: 3}}, func(r *rig) {
		r.handleRefunds()
		ticket := r.enqueue("trip")
		r.run(func(ctx ctxType, j *textJob) error {
			if err := r.undo(ctx, "own", j.ID); err != nil {
				return err
			}
			switch j.ID {
			case "trip":
				if _, err := job.All[struct{}](ctx, "book", r.child("flight")); err != nil {
					return err
				}
				outcomes, err := job.All[struct{}](ctx, "stay", r.child("hotel"))
				if err != nil {
					return err
				}
				r.record("parent")
				return job.Abort(outcomes[0].Err)
			case "hotel":
				return errOf(r.try(ctx, "ask", job.Retry{}, func(ctxType, int) error { return job.Abort(errors.New("sold out")) }))
			}
			return nil
		})
		err := ticket.Wait(r.Context())
		kit.Is(r, err, stream.ErrJobCancelled)
		kit.Eq(r, fmt.Sprintf("%q has the reason", err), strings.Contains(err.Error(), "aborted: sold out") ||
			strings.Contains(err.Error(), `aborted: step "ask": sold out`), true)
		kit.Advance(time.Minute)
		r.wantEvents("ask <hotel hotel> parent <flight flight> <trip trip>")
		r.wantLog(0, "job is dead")
	})
}

func TestNoDescendantStartsAfterCancelTree(t *testing.T) {
	withRig(t, job.Config{Workers: 8, Topic: stream.TopicConfig{Partitions: 3}}, func(r *rig) {
		const groups = 5
		each := sized(r, 20, 100)
		var starts, interrupted atomic.Int64
		r.enqueue("campaign")
		r.enqueue("other", stream.NotBefore(time.Now().Add(day)))
		r.run(func(ctx ctxType, j *textJob) error {
			n := map[int]int{0: groups, 1: each}[strings.Count(j.ID, "/")]
			if n == 0 {
				starts.Add(1)
				if !chans.Sleep(ctx, 10*time.Second) {
					interrupted.Add(1)
				}
				return nil
			}
			var children []stream.Record
			for i := range n {
				children = append(children, r.child(fmt.Sprint(j.ID, "/", i)))
			}
			return errOf(job.All[struct{}](ctx, "all", children...))
		})
		kit.Advance(15 * time.Second)
		open := len(r.list(stream.JobFilter{IDPrefix: "campaign"}))
		r.cancelTree("campaign", open)
		before := starts.Load()
		kit.Advance(time.Minute)
		kit.Eq(r, "starts", starts.Load(), before)
		kit.Eq(r, "interrupted handlers", interrupted.Load(), 8)
		kit.Eq(r, "jobs that are left", r.list(stream.JobFilter{}), []string{"other"})
	})
}

func (r *rig) list(f stream.JobFilter) (ids []string) {
	for j, err := range r.q.Jobs().List(r.Context(), f) {
		kit.Check(r, err)
		ids = append(ids, j.ID)
	}
	slices.Sort(ids)
	return ids
}

func TestTreeHasNextRoundsButNoOtherRecords(t *testing.T) {
	withRig(t, job.Config{Workers: 4, Topic: stream.TopicConfig{Partitions: 3}}, func(r *rig) {
		r.enqueue("account")
		handler := func(ctx ctxType, j *textJob) error {
			switch j.ID {
			case "account":
				return cmp.Or(errOf(job.All[struct{}](ctx, "all", r.child("billing"), r.child("dies"))), job.Sleep(ctx, "rest", day))
			case "dies":
				return stream.Reject(errBroken)
			}
			r.record("bill")
			next := r.child("billing", stream.NotBefore(j.Now().Add(time.Minute)))
			return j.Finish(ctx, nil, next, r.child("receipt", stream.NotBefore(j.Now().Add(day))))
		}
		r.run(handler)
		kit.Advance(150 * time.Second)
		r.powerCut()
		r.cancelTree("account", 3)
		r.run(handler)
		kit.Advance(2 * time.Minute)
		r.wantEvents("bill bill bill")
		kit.Eq(r, "jobs that are left", r.list(stream.JobFilter{}), []string{"receipt"})
	})
}

func TestCancelLeavesChildrenRunning(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("parent")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.ID == "parent" {
				return cmp.Or(r.undo(ctx, "own", "parent"), errOf(job.All[struct{}](ctx, "all", r.child("b"))))
			}
			return r.saga(ctx, j)
		})
		kit.Advance(time.Second)
		r.cancel(stream.JobFilter{ID: "parent"}, 1)
		kit.Advance(time.Minute)
		r.wantEvents("<parent parent>")
		kit.Eq(r, "jobs that are left", r.list(stream.JobFilter{}), []string{"b"})
	})
}

func TestDeadlineCancelsTheTree(t *testing.T) {
	withRig(t, job.Config{Workers: 2}, func(r *rig) {
		r.handleRefunds()
		deadline := time.Now().Add(time.Minute)
		r.enqueue("never", stream.NotAfter(time.Now().Add(-time.Second)))
		r.enqueue("in time", stream.NotAfter(deadline))
		r.enqueue("dies", stream.NotAfter(deadline))
		r.enqueue("bad", stream.Header{Key: stream.HeaderDeadline, Value: []byte("soon")})
		r.enqueue("parent", stream.NotAfter(deadline))
		handler := func(ctx ctxType, j *textJob) error {
			switch j.ID {
			case "parent":
				return errOf(job.All[struct{}](ctx, "all", r.child("b")))
			case "b":
				return r.saga(ctx, j)
			case "dies":
				return stream.Reject(errBroken)
			}
			return j.Finish(ctx, "done")
		}
		r.run(handler)
		r.wantResult("in time", "done")
		r.wantJob("never", stream.JobFinished, 0, "its deadline has passed")
		r.wantJob("bad", stream.JobDead, 0, stream.HeaderDeadline)
		r.powerCut()
		r.handleRefunds()
		r.run(handler)
		_, err := job.ResultOf[struct{}](r.Context(), r.q, "parent")
		kit.Is(r, err, stream.ErrJobCancelled)
		kit.Eq(r, "it has come at the deadline", time.Since(deadline).Round(time.Second), 0)
		kit.Advance(time.Minute)
		r.wantEvents("<b b> <c c> <a a>")

		r.wantJob("dies", stream.JobDead, 1, "broken")
		r.runNow(stream.JobFilter{ID: "dies"}, 1)
		r.wantJob("dies", stream.JobFinished, 0, "its deadline has passed")
	})
}

// No child starts from its parent's deadline on, even if the queue has yet to cancel the parent. Here the clock steps to the deadline,
// so the timer of the parent's topic is late. Neither the child's own later deadline nor a child that has started before there was any
// deadline changes that. (G27)
func TestDeadlineHoldsBackAChildAtOnce(t *testing.T) {
	for name, hasEarlierChild := range map[string]bool{"the first child": false, "a later child": true} {
		t.Run(name, func(t *testing.T) {
			backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
				var skew atomic.Int64
				options := stream.Options{WallClock: func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }}
				// The second worker finds the parent's topic empty, so the queue does not look there again.
				config := job.Config{Workers: 2, Queue: stream.QueueConfig{Topics: []string{"jobs", "more"}}}
				runRig(t, kind, options, config, func(r *rig) {
					deadline := time.Now().Add(time.Minute).Truncate(time.Second)
					r.run(func(ctx ctxType, j *textJob) error {
						switch j.ID {
						case "earlier":
							return errOf(job.All[int](ctx, "all", r.squareOf(2)))
						case "parent":
							child := r.child("child", stream.NotAfter(deadline.Add(day)))
							child.Topic = "more"
							return errOf(job.All[struct{}](ctx, "all", child))
						}
						r.record("child")
						if j.Attempt > 1 {
							return nil
						}
						time.Sleep(1500 * time.Millisecond) // the parent is suspended by then
						skew.Store(int64(time.Until(deadline)))
						return stream.RetryAfter(0, errBroken)
					})
					if hasEarlierChild {
						r.enqueue("earlier")
						r.wantJob("earlier", stream.JobFinished, 1, "")
					}
					r.enqueue("parent", stream.NotAfter(deadline))
					kit.Advance(10 * time.Second)
					r.wantEvents("child")
					r.wantJob("parent", stream.JobFinished, 0, "its deadline has passed")
				})
			})
		})
	}
}

func TestManyJobsAreUndoneAtOnce(t *testing.T) {
	kit.Slow(t)
	withDaysRig(t, job.Config{Workers: 64}, func(r *rig) {
		jobs := 600
		if r.client == r.eng {
			jobs = kit.Size(jobs, 6000)
		}
		var undone atomic.Int64
		refund.Handle(r.q, func(ctxType, *textJob) error {
			undone.Add(1)
			return nil
		})
		var records []stream.Record
		for i := range jobs {
			records = append(records, r.child(fmt.Sprint(i)))
		}
		kit.Must(r.q.Producer().ProduceAll(r.Context(), records, nil))(r)
		r.run(r.saga)
		kit.Advance(time.Minute)
		r.cancel(stream.JobFilter{Kind: flow.Name}, jobs)
		kit.Advance(time.Minute)
		kit.Eq(r, "undos", undone.Load(), int64(3*jobs))
	})
}

func TestMistakesInUndoAreNamed(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		for _, id := range []string{"topic", "large", "inside"} {
			r.enqueue(id)
		}
		r.run(func(ctx ctxType, j *textJob) error {
			switch j.ID {
			case "topic":
				return job.Undo(ctx, "undo", stream.Record{Topic: "other"})
			case "large":
				return r.undo(ctx, "undo", strings.Repeat("x", 1<<20))
			}
			return errOf(r.try(ctx, "step", job.Retry{}, func(ctx ctxType, _ int) error { return r.undo(ctx, "undo", "a") }))
		})
		r.wantJob("topic", stream.JobRetrying, 1, `does not work on the topic "other"`)
		r.wantJob("large", stream.JobDead, 1, "the limit is 1048576")
		r.wantJob("inside", stream.JobRetrying, 1, "before the step")
	})
}

// Once the limit of a debounce has run out, the running job may finish, and then there is nothing to undo.
func TestOverdueJobIsUndoneOnlyIfItFails(t *testing.T) {
	for _, fails := range []bool{false, true} {
		t.Run(fmt.Sprint("fails ", fails), func(t *testing.T) {
			withRig(t, job.Config{Workers: 4}, func(r *rig) {
				r.handleRefunds()
				r.enqueue("a", stream.Replace(time.Second))
				r.run(func(ctx ctxType, j *textJob) error {
					if j.Args == "new" {
						r.record("new")
						return nil
					}
					early := r.undo(ctx, "early", "a")
					time.Sleep(10 * time.Second)
					if err := cmp.Or(early, r.undo(ctx, "late", "b")); err != nil || fails {
						return errBroken
					}
					return nil
				})
				kit.Advance(5 * time.Second)
				kit.Must(flow.Enqueue(r.Context(), r.q, "new", stream.JobID("a"), stream.Replace(time.Second)))(r)
				kit.Advance(time.Minute)
				r.wantEvents(map[bool]string{false: "new", true: "<b b> <a a> new"}[fails])
			})
		})
	}
}

// The undo has the key of its workflow, and so has the undo's child.
func TestCancelSkipsOpenUndos(t *testing.T) {
	key := []byte("customer")
	withKey := func(r stream.Record) stream.Record {
		r.Key = key
		return r
	}
	for name, c := range map[string]struct {
		filter    func(undo stream.Job) stream.JobFilter
		cancelled int
		want      string
	}{
		"key":    {func(stream.Job) stream.JobFilter { return stream.JobFilter{Key: key} }, 0, "child refunded"},
		"all":    {func(stream.Job) stream.JobFilter { return stream.JobFilter{All: true} }, 0, "child refunded"},
		"kind":   {func(stream.Job) stream.JobFilter { return stream.JobFilter{Kind: "refund"} }, 1, "child"},
		"offset": {filterOf, 1, "child"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{Workers: 4}, func(r *rig) {
				refund.Handle(r.q, func(ctx ctxType, _ *textJob) error {
					_, err := job.All[struct{}](ctx, "all", withKey(r.child("child")))
					if err == nil {
						r.record("refunded")
					}
					return err
				})
				r.run(func(ctx ctxType, j *textJob) error {
					if j.ID == "child" {
						time.Sleep(10 * time.Second)
						r.record("child")
						return j.Finish(ctx, nil, r.squareOf(2))
					}
					undo := withKey(kit.Must(refund.Record(r.q, "a", stream.JobID("undo")))(r))
					return cmp.Or(job.Undo(ctx, "refund", undo), job.Sleep(ctx, "rest", time.Hour))
				})
				producer := kit.Must(r.client.NewProducer(r.Context(), stream.ProducerConfig{}))(r)
				defer func() { kit.Check(r, producer.Close(r.Context())) }()
				kit.Must(r.q.Jobs().Enqueue(r.Context(), producer, new(withKey(r.child("order")))))(r)
				kit.Eq(r, "the workflow is an undo", r.get("order").IsUndo, false)
				r.cancel(stream.JobFilter{Key: key}, 1)
				undo := r.get("undo")
				kit.Eq(r, "IsUndo", undo.IsUndo, true)
				r.cancel(c.filter(undo), c.cancelled)
				kit.Advance(20 * time.Second)
				r.wantEvents(c.want)
			})
		})
	}
}
