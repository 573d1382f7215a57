package job_test

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

var twoAttempts = job.Config{Queue: stream.QueueConfig{MaxAttempts: 2}}

const sentToDead = "sent to an earlier job of its id"

// dieOfANumber leaves the job "chat" dead of the message 7, with the message "a" behind that.
func (r *rig) dieOfANumber() (dead stream.Job) {
	r.enqueue("chat")
	kit.Check(r, job.Send(r.Context(), r.q, "chat", "box", "", 7))
	r.post("chat", "", "a")
	r.run(r.chat)
	kit.Advance(2 * time.Minute)
	r.wantJob("chat", stream.JobDead, 2, "wrong type")
	return r.get("chat")
}

// unreadOf returns the values of the unread messages in the timeline of a job.
func (r *rig) unreadOf(j stream.Job) (values []string) {
	for _, e := range r.eventsOf(j) {
		if e.Kind == "message" && e.Outcome == "unread" {
			values = append(values, string(e.Value))
		}
	}
	return values
}

func TestMessageThatHasKilledAJobStaysWithIt(t *testing.T) {
	withRig(t, twoAttempts, func(r *rig) {
		dead := r.dieOfANumber()
		kit.Eq(r, "unread before the next job", r.unreadOf(dead), []string{"7", `"a"`})
		r.powerCut()
		r.enqueue("chat")
		r.post("chat", "", "end")
		r.run(r.chat)
		r.wantJob("chat", stream.JobFinished, 1, "")
		r.wantEvents("a")
		kit.Eq(r, "unread after the next job", r.unreadOf(dead), []string{"7"})
		r.wantLog(0, "without reading")

		r.deploy()
		r.runNow(filterOf(dead), 1)
		r.post("chat", "", "b")
		r.run(func(ctx ctxType, j *textJob) error {
			number, numberErr := job.Receive[int](ctx, "number", "box", 0)
			text, textErr := job.Receive[string](ctx, "text", "box", 0)
			if err := errors.Join(numberErr, textErr); err != nil {
				return err
			}
			kit.Eq(r, "number", number, 7)
			return j.Finish(ctx, text)
		})
		r.wantResult("chat", "b")
		r.wantLog(0, "without reading")
	})
}

func TestMessageOfADeadJobIsRemovedOrLogged(t *testing.T) {
	for name, lines := range map[string]int{"removed": 0, "logged": 1} {
		t.Run(name, func(t *testing.T) {
			withRig(t, twoAttempts, func(r *rig) {
				dead := r.dieOfANumber()
				r.enqueue("chat")
				r.post("chat", "", "end")
				r.wantJob("chat", stream.JobFinished, 1, "")
				if name == "removed" {
					r.runNow(filterOf(dead), 1)
					kit.Advance(time.Second)
					kit.Check(r, r.repair("chat", operator.Repair{Kind: operator.RemoveMessage, Name: "box"}))
				}
				r.cancel(stream.JobFilter{Offset: &dead.Offset, Partition: &dead.Partition, Topic: dead.Topic}, 1)
				r.wantLog(lines, "without reading its messages", "messages=1")
				kit.Eq(r, "unread in its timeline", len(r.unreadOf(dead)), lines)
			})
		})
	}
}

// A job that dies after it has passed over a late message has not died of that.
func TestLateMessageIsNotBlamedForADeath(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		handler := func(ctx ctxType, j *textJob) error {
			text, err := job.Receive[string](ctx, "item", "box", time.Minute)
			if errors.Is(err, job.ErrNoSignal) {
				return stream.Reject(err)
			} else if err != nil {
				return err
			}
			return j.Finish(ctx, text)
		}
		r.enqueue("a")
		r.run(handler)
		kit.Advance(time.Second)
		r.deploy()
		kit.Advance(time.Minute)
		r.post("a", "", "late")
		r.run(handler)
		r.wantJob("a", stream.JobDead, 1, "no signal")
		r.enqueue("a")
		r.wantJob("a", stream.JobFinished, 1, "")
		r.wantResult("a", "late")
	})
}

func TestReadingTheMailOfADeadJobIsLogged(t *testing.T) {
	for name, c := range map[string]struct {
		goOn  func(r *rig)
		lines int
	}{
		"by a new job":     {func(r *rig) { r.enqueue("chat") }, 2},
		"by a replacement": {func(r *rig) { r.enqueue("chat", stream.Replace(0)) }, 2},
		"not by itself":    {func(r *rig) { r.retryAll(1) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				var isMended atomic.Bool
				r.enqueue("chat")
				r.post("chat", "", "before")
				r.run(func(ctx ctxType, j *textJob) error {
					if !isMended.Load() {
						return stream.Reject(errBroken)
					}
					return r.chat(ctx, j)
				})
				r.wantJob("chat", stream.JobDead, 1, "broken")
				r.post("chat", "", "after")
				isMended.Store(true)
				kit.Check(r, r.q.Jobs().Pause(r.Context()))
				c.goOn(r)
				r.post("chat", "", "own")
				kit.Check(r, r.q.Jobs().Resume(r.Context()))
				r.wantLog(c.lines, sentToDead, "id=chat", "box=box")
				r.wantEvents("before after own")
				kit.Eq(r, "some are unread", slices.Contains(r.timeline("chat"), "message unread"), false)
			})
		})
	}
}

// The totals of a job in work are cached. If they stayed so, its timeline would seem to be there for good.
func TestFinishedWorkflowLeavesNothingInMemory(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{KeepFinished: -1}}, func(r *rig) {
		r.enqueue("a")
		open := r.get("a")
		r.run(func(ctx ctxType, _ *textJob) error { return errOf(r.try(ctx, "step", once, failFirst(0))) })
		kit.Advance(time.Minute)
		var last error
		for _, last = range r.q.Jobs().Timeline(r.Context(), open) {
		}
		kit.Is(r, last, stream.ErrUnknownJob)
	})
}

func TestFatalMessageCanBeSentAgainOnceItsJobIsGone(t *testing.T) {
	kit.Slow(t)
	for name, drop := range map[string]func(r *rig){
		"retry all": func(r *rig) {
			r.enqueue("chat")
			r.post("chat", "key", "the dead job still has it")
			r.retryAll(0)
		},
		"cancel": func(r *rig) {
			r.cancel(stream.JobFilter{ID: "chat"}, 1)
			r.enqueue("chat")
		},
	} {
		for _, starts := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", with a start: ", starts), func(t *testing.T) {
				withRig(t, job.Config{Queue: stream.QueueConfig{MaxAttempts: 1}}, func(r *rig) {
					r.enqueue("chat")
					r.post("chat", "read", "a")
					kit.Check(r, job.SendOrStart(r.Context(), r.q, r.child("chat"), "box", "key", 7))
					r.run(r.chat)
					r.wantJob("chat", stream.JobDead, 1, "wrong type")
					drop(r)
					kit.Advance(time.Second)
					r.powerCut()
					r.run(r.chat)
					if starts {
						r.cancel(stream.JobFilter{ID: "chat"}, 1)
						kit.Check(r, job.SendOrStart(r.Context(), r.q, r.child("chat"), "box", "key", "b"))
					} else {
						r.post("chat", "key", "b")
					}
					r.post("chat", "key", "repeated")
					r.post("chat", "read", "repeated")
					kit.Advance(time.Minute)
					r.wantEvents("a b")
				})
			})
		}
	}
}
