package job_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// This file has the workflows that are enqueued again, and whose children have ids. (G28)

// trip books a flight at once, and a hotel after 20 s. Each is below a leg of its own, and all have ids.
func (r *rig) trip(ctx ctxType, j *textJob) error {
	var children []stream.Record
	switch item, isLeg := strings.CutPrefix(j.ID, "leg-"); {
	case j.ID == "trip":
		children = append(children, r.child("leg-flight"), r.child("leg-hotel"))
	case isLeg:
		children = append(children, r.child(item))
	default:
		err := cmp.Or(r.undo(ctx, "release", j.ID), errOf(r.step(ctx, j.ID)))
		if err != nil || j.ID == "flight" {
			return err
		}
		return job.Sleep(ctx, "confirm", 20*time.Second)
	}
	outcomes, err := job.All[struct{}](ctx, "all", children...)
	for _, outcome := range outcomes {
		if outcome.Err != nil {
			return stream.Reject(outcome.Err)
		}
	}
	return cmp.Or(err, j.Finish(ctx, "booked"))
}

func TestTripThatIsEnqueuedAgainIsBookedOnce(t *testing.T) {
	kit.Slow(t)
	cancel := func(r *rig) { r.cancel(stream.JobFilter{ID: "trip"}, 1) }
	for name, again := range map[string]func(r *rig){
		"replaced": func(r *rig) { r.replace("trip") },
		"cancelled": func(r *rig) {
			cancel(r)
			r.enqueue("trip")
		},
		"cancelled, and the children have succeeded": func(r *rig) {
			cancel(r)
			kit.Advance(30 * time.Second)
			r.enqueue("trip")
		},
		"cancelled before a power cut": func(r *rig) {
			cancel(r)
			kit.Advance(5 * time.Second)
			r.powerCut()
			r.handleRefunds()
			r.run(r.trip)
			r.enqueue("trip")
		},
	} {
		for setting, config := range map[string]stream.QueueConfig{"defaults": {}, "window": {DedupWindow: time.Hour}} {
			t.Run(name+", "+setting, func(t *testing.T) {
				withRig(t, job.Config{Queue: config}, func(r *rig) {
					r.handleRefunds()
					r.enqueue("trip")
					r.run(r.trip)
					kit.Advance(time.Second)
					again(r)
					r.wantResult("trip", "booked")
					kit.Advance(time.Minute)
					for _, item := range []string{"flight", "hotel"} {
						r.wantEventsOf(item, fmt.Sprintf("%s <%[1]s %[1]s> %[1]s", item))
					}
					r.wantLog(0, "duplicate")
				})
			})
		}
	}
}

// wantEventsOf checks the events that contain a text.
func (r *rig) wantEventsOf(text, want string) {
	r.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	events := slices.DeleteFunc(slices.Clone(r.events), func(event string) bool { return !strings.Contains(event, text) })
	kit.Eq(r, "events", strings.Join(events, " "), want)
}

// The parent is woken while its child sleeps, and is replaced in that attempt. The queue has no undos.
func TestReplacedHandlerFinishesAndItsChildDoesNot(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.enqueue("order")
		r.run(func(ctx ctxType, j *textJob) error {
			switch {
			case j.Args == "child":
				return cmp.Or(job.Sleep(ctx, "rest", 20*time.Second), errOf(r.step(ctx, "child")))
			case j.Args == "new":
				return errOf(r.step(ctx, "new"))
			case r.count("woken") > 0:
				kit.Pause(ctx, 10*time.Second)
				r.record(fmt.Sprint("old:", ctx.Err()))
				return nil
			}
			return errOf(job.All[struct{}](ctx, "all", r.child("child")))
		})
		kit.Advance(time.Second)
		r.record("woken")
		kit.Check(r, job.Signal(r.Context(), r.q, "order", "wake", true))
		kit.Advance(time.Second)
		r.replace("order")
		kit.Eq(r, "the child", r.get("child").Outcome, stream.JobCancelled)
		kit.Advance(time.Minute)
		r.wantEventsOf("old", "old:<nil>")
		kit.Eq(r, "steps of the child and the new job", []int{r.count("child"), r.count("new")}, []int{0, 1})
	})
}

func TestChildReplacesOnlyAnOrphan(t *testing.T) {
	for _, isCancelled := range []bool{false, true} {
		t.Run(fmt.Sprint("the first parent is cancelled: ", isCancelled), func(t *testing.T) {
			withRig(t, job.Config{Queue: stream.QueueConfig{KeepFinished: -1}}, func(r *rig) {
				r.enqueue("first")
				r.run(func(ctx ctxType, j *textJob) error {
					if j.ID == "child" {
						return cmp.Or(job.Sleep(ctx, "rest", 20*time.Second), errOf(r.step(ctx, j.Args)))
					}
					return errOf(job.All[struct{}](ctx, "all", r.startOf("child", j.ID)))
				})
				kit.Advance(time.Second)
				want := "first"
				if isCancelled {
					r.cancel(stream.JobFilter{ID: "first"}, 1)
					kit.Advance(time.Second)
					want = "second"
				}
				kit.Eq(r, "a job that is no child is a duplicate", r.enqueue("child").Duplicate, true)
				r.enqueue("second")
				kit.Advance(time.Minute)
				r.wantEvents(want)
			})
		})
	}
}

func TestChildThatIsNotUndoneKeepsItsID(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{DedupWindow: time.Hour}}, func(r *rig) {
		r.enqueue("trip")
		r.run(r.trip)
		r.wantResult("trip", "booked")
		kit.Eq(r, "duplicate", r.enqueue("hotel").Duplicate, true)
	})
}

// The hotel has no undo of its own: the trip's undo reverses it. Nothing reverses the bonus.
func TestUndoFreesTheIDsOfTheChildrenOfItsNextCall(t *testing.T) {
	all := func(r *rig, ctx ctxType, id string) error { return errOf(job.All[struct{}](ctx, id, r.child(id))) }
	inOrder := func(r *rig, ctx ctxType) error {
		return cmp.Or(all(r, ctx, "gift"), r.undo(ctx, "release", "hotel"), all(r, ctx, "hotel"), all(r, ctx, "bonus"))
	}
	for name, c := range map[string]struct {
		book  func(r *rig, ctx ctxType) error
		again func(r *rig)
	}{
		"replaced": {inOrder, func(r *rig) { r.replace("trip") }},
		"cancelled before a power cut": {inOrder, func(r *rig) {
			r.cancel(stream.JobFilter{ID: "trip"}, 1)
			r.powerCut()
			r.enqueue("trip")
		}},
		"a step in a branch follows an undo": {func(r *rig, ctx ctxType) error {
			if err := cmp.Or(all(r, ctx, "gift"), r.undo(ctx, "release", "hotel"), all(r, ctx, "hotel"), r.undo(ctx, "return", "car")); err != nil {
				return err
			}
			booked := make(chan error)
			go func() { booked <- errOf(r.step(ctx, "book")) }()
			return cmp.Or(<-booked, all(r, ctx, "bonus"))
		}, func(r *rig) { r.replace("trip") }},
		"in branches": {func(r *rig, ctx ctxType) (err error) {
			var branches sync.WaitGroup
			var hotelErr error
			undone, rewarded := make(chan struct{}), make(chan struct{})
			branches.Go(func() {
				hotelErr = r.undo(ctx, "release", "hotel")
				close(undone)
				<-rewarded
				hotelErr = cmp.Or(hotelErr, all(r, ctx, "hotel"))
			})
			branches.Go(func() {
				<-undone
				err = cmp.Or(all(r, ctx, "gift"), all(r, ctx, "bonus"))
				close(rewarded)
			})
			branches.Wait()
			return cmp.Or(err, hotelErr)
		}, func(r *rig) { r.replace("trip") }},
	} {
		t.Run(name, func(t *testing.T) {
			config := job.Config{Topic: stream.TopicConfig{Partitions: 3}, Queue: stream.QueueConfig{DedupWindow: time.Hour}}
			withRig(t, config, func(r *rig) {
				run := func() {
					r.handleRefunds()
					r.run(func(ctx ctxType, j *textJob) error {
						if j.ID != "trip" {
							r.record(j.ID)
							return nil
						}
						return cmp.Or(c.book(r, ctx), job.Sleep(ctx, "travel", time.Minute), j.Finish(ctx, "booked"))
					})
				}
				r.enqueue("trip")
				run()
				kit.Advance(10 * time.Second)
				r.deploy()
				c.again(r)
				run()
				r.wantResult("trip", "booked")
				r.wantEventsOf("hotel", "hotel <hotel hotel> hotel")
				r.wantEventsOf("gift", "gift")
				r.wantEventsOf("bonus", "bonus")
			})
		})
	}
}

func TestChildThatSucceedsAfterItsParentsUndoKeepsNoID(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{DedupWindow: time.Hour}}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("trip")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.ID == "hotel" {
				return cmp.Or(errOf(r.step(ctx, "hotel")), job.Sleep(ctx, "confirm", 20*time.Second))
			}
			return cmp.Or(r.undo(ctx, "release", "hotel"), errOf(job.All[struct{}](ctx, "book", r.child("hotel"))), j.Finish(ctx, "booked"))
		})
		kit.Advance(time.Second)
		r.cancel(stream.JobFilter{ID: "trip"}, 1)
		kit.Advance(time.Minute)
		r.enqueue("trip")
		r.wantResult("trip", "booked")
		r.wantEvents("hotel <hotel hotel> hotel")
	})
}
