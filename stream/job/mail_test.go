package job_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

func (r *rig) post(id, key, text string) {
	r.Helper()
	kit.Check(r, job.Send(r.Context(), r.q, id, "box", key, text))
}

// chat records each message, up to "end".
func (r *rig) chat(ctx ctxType, j *textJob) error {
	for i := 0; ; i++ {
		text, err := job.Receive[string](ctx, fmt.Sprint("turn ", i), "box", 0)
		if err != nil || text == "end" {
			return err
		}
		if _, err := job.Try(ctx, fmt.Sprint("reply ", i), job.Retry{}, func(ctxType) (int, error) {
			r.record(text)
			return 0, nil
		}); err != nil {
			return err
		}
	}
}

func TestMessagesComeOnceAndInOrder(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("chat")
		r.post("chat", "1", "a") // before its first attempt
		r.post("chat", "1", "repeated")
		r.run(r.chat)
		r.post("chat", "", "b")
		r.post("chat", "", "b")
		kit.Advance(time.Second)
		r.powerCut()
		r.post("chat", "1", "repeated")
		r.post("chat", "2", "c")
		kit.Check(r, job.Send(r.Context(), r.q, "chat", "other", "1", "unread"))
		r.post("chat", "3", "end")
		r.run(r.chat)
		r.wantJob("chat", stream.JobFinished, 1, "")
		r.wantEvents("a b b c")
		r.wantLog(1, "without reading its messages", "id=chat", "messages=1")
		kit.Eq(r, "the timeline shows it", slices.Contains(r.timeline("chat"), "message unread"), true)

		r.post("chat", "3", "end") // the repeat of a call whose reply was lost
		kit.Is(r, job.Send(r.Context(), r.q, "chat", "box", "4", "late"), stream.ErrUnknownJob)
		kit.Is(r, job.Send(r.Context(), r.q, "other", "box", "", "lost"), stream.ErrUnknownJob)
	})
}

func TestKeyOfAMessageIsKnownForADay(t *testing.T) {
	withDaysRig(t, job.Config{}, func(r *rig) {
		r.enqueue("chat")
		r.run(r.chat)
		for _, text := range []string{"a", "dropped", "b"} {
			r.post("chat", "key", text)
			kit.Advance(13 * time.Hour)
		}
		r.wantEvents("a b")
	})
}

// A key that is used again after its day is known for another whole day, and no longer.
func TestKeyThatIsUsedAgainIsKnownForAnotherDay(t *testing.T) {
	withDaysRig(t, job.Config{}, func(r *rig) {
		r.enqueue("chat")
		r.run(r.chat)
		for _, text := range []string{"a", "b", "c"} {
			r.post("chat", "key", text)
			kit.Advance(day - time.Minute)
			r.post("chat", "key", "dropped")
			kit.Advance(2 * time.Minute)
		}
		r.wantEvents("a b c")
	})
}

// A key makes a message a repeat only for the id that has had it.
func TestIDsDoNotShareTheKeysOfMessages(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(r.chat)
		for _, id := range []string{"a", "b"} {
			r.enqueue(id)
			r.post(id, "key", id)
			kit.Advance(time.Second)
		}
		r.wantEvents("a b")
	})
}

// Each round takes one item, so most messages come between two rounds.
func TestMessagesPassToTheNextRound(t *testing.T) {
	kit.Slow(t)
	withRig(t, job.Config{Workers: 4, Topic: stream.TopicConfig{Partitions: 3}}, func(r *rig) {
		r.enqueue("cart")
		r.run(func(ctx ctxType, j *textJob) error {
			item, err := job.Receive[string](ctx, "item", "box", 0)
			if err != nil {
				return err
			}
			r.record(item)
			return j.Finish(ctx, nil, kit.Must(flow.Record(r.q, "", stream.JobID("cart")))(r))
		})
		var want []string
		for i := range sized(r, 20, 200) {
			want = append(want, fmt.Sprint(i))
			r.post("cart", fmt.Sprint(i), fmt.Sprint(i))
			r.post("cart", fmt.Sprint(i/2), "repeated")
		}
		kit.Advance(time.Second)
		r.wantEvents(strings.Join(want, " "))
		r.wantLog(0, "without reading")
	})
}

func TestMessagesPassToAReplacementAndWaitForADeadJob(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("chat", stream.NotBefore(time.Now().Add(day)))
		r.post("chat", "", "a")
		r.enqueue("chat", stream.Replace(0))
		var isMended atomic.Bool
		r.run(func(ctx ctxType, j *textJob) error {
			if !isMended.Load() {
				return stream.Reject(errBroken)
			}
			return r.chat(ctx, j)
		})
		r.wantJob("chat", stream.JobDead, 1, "broken")
		r.post("chat", "", "b")
		isMended.Store(true)
		r.retryAll(1)
		kit.Advance(time.Second)
		r.wantEvents("a b")
	})
}

func TestMessageAfterTheTimeoutStaysForTheNextCall(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("late")
		r.enqueue("in time")
		handler := func(ctx ctxType, j *textJob) error {
			first, err := job.Receive[string](ctx, "first", "box", time.Minute)
			if err != nil && !errors.Is(err, job.ErrNoSignal) {
				return err
			}
			second, err := job.Receive[string](ctx, "second", "box", -1)
			if err != nil && !errors.Is(err, job.ErrNoSignal) {
				return err
			}
			return j.Finish(ctx, first+"|"+second)
		}
		r.run(handler)
		kit.Advance(time.Second)
		r.deploy()
		r.post("in time", "", "a")
		kit.Advance(time.Minute)
		r.post("late", "", "b")
		r.run(handler)
		r.wantResult("in time", "a|")
		r.wantResult("late", "|b")
	})
}

// A release may rename the box of a call that waits. The call then shows and reads the new box, and keeps its timeout.
func TestReceiveFollowsARenamedBox(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		receiveFrom := func(box string) func(ctxType, *textJob) error {
			return func(ctx ctxType, j *textJob) error {
				text, err := job.Receive[string](ctx, "item", box, time.Hour)
				if err != nil {
					return err
				}
				return j.Finish(ctx, text)
			}
		}
		r.enqueue("a")
		r.run(receiveFrom("old"))
		before := r.eventsOf(r.get("a"))[0]
		kit.Eq(r, "box before the release", before.Box, "old")

		r.deploy()
		r.run(receiveFrom("new"))
		kit.Check(r, job.Send(r.Context(), r.q, "a", "old", "", "unread")) // this wakes the job
		after := r.eventsOf(r.get("a"))[0]
		kit.Eq(r, "box after the release", after.Box, "new")
		kit.Eq(r, "end of the wait", after.Until, before.Until)
		kit.Check(r, job.Send(r.Context(), r.q, "a", "new", "", "read"))
		r.wantResult("a", "read")
	})
}

func TestMessageOfAnotherTypeStaysUntilItIsRemoved(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("chat")
		kit.Check(r, job.Send(r.Context(), r.q, "chat", "box", "", 7))
		r.post("chat", "", "a")
		r.run(r.chat)
		r.wantJob("chat", stream.JobRetrying, 1, "wrong type")
		for e := range r.q.Jobs().Timeline(r.Context(), r.get("chat")) {
			if string(e.Value) == "7" {
				kit.Check(r, r.repair("chat", operator.Repair{Kind: operator.RemoveMessage, Name: e.Box, Message: e.Message}))
			}
		}
		kit.Advance(time.Minute)
		r.wantEvents("a")
	})
}

func TestGoroutinesShareABox(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		want := strings.Fields("0 1 2 3 4 5 6 7")
		for _, text := range want {
			r.post("a", "", text)
		}
		r.run(func(ctx ctxType, j *textJob) error {
			got := make([]string, len(want))
			var all sync.WaitGroup
			for i := range got {
				all.Go(func() { got[i], _ = job.Receive[string](ctx, fmt.Sprint(i), "box", 0) })
			}
			all.Wait()
			slices.Sort(got)
			return j.Finish(ctx, strings.Join(got, " "))
		})
		r.wantResult("a", strings.Join(want, " "))
	})
}

// wantRoomAfterReceive has a job read one message from its box, which is full of that text. This must make room for the text, and for no
// more. It leaves the queue without handlers.
func (r *rig) wantRoomAfterReceive(id, text string) {
	r.Helper()
	r.run(func(ctx ctxType, j *textJob) error {
		if _, err := job.Receive[string](ctx, "one", "box", 0); err != nil {
			return err
		}
		return job.Sleep(ctx, "rest", day)
	})
	kit.Advance(time.Second)
	r.post(id, "", text)
	kit.Is(r, job.Send(r.Context(), r.q, id, "box", "", 1), stream.ErrBufferFull)
	r.deploy()
}

// Send refuses a message that is beyond the limits, or that its box has no room for. A message that is read gives its bytes back.
func TestLimitsOfMail(t *testing.T) {
	withDaysRig(t, job.Config{}, func(r *rig) {
		ctx := r.Context()
		r.enqueue("a")
		kit.Is(r, job.Send(ctx, r.q, "a", "", "", 1), stream.ErrInvalidRecord)
		kit.Is(r, job.Send(ctx, r.q, "a", "box", strings.Repeat("k", 1025), 1), stream.ErrInvalidRecord)
		kit.Is(r, job.Send(ctx, r.q, "a", "box", "", func() {}), stream.ErrInvalidRecord)
		kit.Is(r, job.Send(ctx, r.q, "a", "box", "", strings.Repeat("v", stream.MaxJobValue)), stream.ErrRecordTooLarge)
		largest := strings.Repeat("v", stream.MaxJobValue-2)
		for range 256 {
			r.post("a", "", largest)
		}
		kit.Is(r, job.Send(ctx, r.q, "a", "box", "key", 1), stream.ErrBufferFull)
		kit.Check(r, job.Send(ctx, r.q, "a", "other", "", 1))
		r.wantRoomAfterReceive("a", largest)

		r.cancel(stream.JobFilter{ID: "a"}, 1)
		r.enqueue("a")
		r.post("a", "key", "new") // a refused message has left no key, and the old job no message
		kit.Must(flow.Enqueue(ctx, r.q, "without an id"))(r)
		r.run(r.chat)
		r.wantLog(1, "job is dead", "without a stream.JobID", "kind=flow")
		r.wantEvents("new")
	})
}

// A box holds 10 000 messages, however small they are. One that has been read does not count.
func TestBoxLimitsTheNumberOfItsMessages(t *testing.T) {
	kit.LongOnly(t, "sends 10 000 messages")
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		for range 10_000 {
			r.post("a", "", "v")
		}
		r.wantRoomAfterReceive("a", "v")
	})
}
