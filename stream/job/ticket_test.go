package job_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math/big"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// stored returns the ticket as a program finds it in its database.
func (r *rig) stored(t job.Ticket) job.Ticket {
	var stored job.Ticket
	kit.Check(r, json.Unmarshal(kit.Must(json.Marshal(t))(r), &stored))
	stored.Queue = r.q
	return stored
}

func (r *rig) wantUnknown(t job.Ticket) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
	defer cancel()
	kit.Says(r, errOf(job.Result[string](ctx, r.stored(t))), stream.ErrUnknownJob, "")
}

// All records have the same places and the same time as those of the first topic (G22).
func TestTicketsOfADeletedTopic(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		enqueue := func(name string, headers ...stream.Header) job.Ticket {
			return kit.Must(flow.Enqueue(r.Context(), r.q, name, headers...))(r)
		}
		tickets := []job.Ticket{enqueue("ann"), enqueue("cem"), enqueue("eve", stream.JobID("eve"))}
		kit.Check(r, r.q.Close(r.Context()))
		kit.Check(r, r.client.Admin().DeleteTopic(r.Context(), "jobs"))
		r.open()
		later := stream.NotBefore(time.Now().Add(day))
		bob := enqueue("bob")
		enqueue("dan", later)
		enqueue("fay", stream.JobID("fay"), later)
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, j.Args) })

		kit.Eq(r, "result", kit.Must(job.Result[string](r.Context(), r.stored(bob)))(r), "bob")
		kit.Eq(r, "offset", bob.Offset, tickets[0].Offset)
		for _, ticket := range tickets {
			r.wantUnknown(ticket)
		}
		r.wantUnknown(job.Ticket{Topic: "jobs", Offset: 2, ID: "eve"}) // a stored form without the kind, the time and the checksum
	})
}

func TestTicketsOnceTheRecordsHaveLeftTheLog(t *testing.T) {
	withDiskRig(t, job.Config{Topic: stream.TopicConfig{Retention: time.Hour}}, func(r *rig) {
		ann := kit.Must(flow.Enqueue(r.Context(), r.q, "ann"))(r)
		kit.Check(r, r.q.Close(r.Context()))
		kit.Check(r, r.client.Admin().DeleteTopic(r.Context(), "jobs"))
		kit.Advance(time.Hour)
		r.open()
		bob := kit.Must(flow.Enqueue(r.Context(), r.q, "bob"))(r)
		kit.Advance(time.Second)
		cem := kit.Must(flow.Enqueue(r.Context(), r.q, "cem"))(r)
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, j.Args) })
		for range 20 {
			kit.Advance(time.Hour)
			r.wantUnknown(ann)
			kit.Eq(r, "result", kit.Must(job.Result[string](r.Context(), bob))(r), "bob")
			kit.Eq(r, "result", kit.Must(job.Result[string](r.Context(), cem))(r), "cem")
		}
	})
}

// rewriting changes each value on its way to the log, as encryption would.
type rewriting struct{}

func (rewriting) OnSend(r *stream.Record)                 { r.Value = []byte(`"changed"`) }
func (rewriting) OnAcknowledgement(stream.Receipt, error) {}

func TestTicketOfARecordThatAnInterceptorChanges(t *testing.T) {
	withRig(t, job.Config{Producer: stream.ProducerConfig{Interceptors: []stream.ProducerInterceptor{rewriting{}}}}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, j.Args) })
		ticket := kit.Must(flow.Enqueue(r.Context(), r.q, "ann"))(r)
		kit.Eq(r, "result", kit.Must(job.Result[string](r.Context(), ticket))(r), "changed")
	})
}

func TestForgottenResultIsNoEmptyOne(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{DedupWindow: time.Hour, KeepFinished: time.Minute}}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, []string{j.Args}) })
		kit.Eq(r, "result", kit.Must(job.Result[[]string](r.Context(), r.enqueue("a")))(r), []string{"a"})
		kit.Advance(2 * time.Minute)

		repeat := r.enqueue("a")
		kit.Eq(r, "it is a duplicate", repeat.Duplicate, true)
		kit.Says(r, errOf(job.Result[[]string](r.Context(), repeat)), stream.ErrUnknownJob, "left the history")
		kit.Says(r, errOf(job.ResultOf[*string](r.Context(), r.q, "a")), stream.ErrUnknownJob, "left the history")
		kit.Check(r, repeat.Wait(r.Context())) // the success is still known
	})
}

func TestTicketLeadsToItsSuccessorAndNoFurther(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		enqueue := func(name string) job.Ticket {
			return kit.Must(flow.Enqueue(r.Context(), r.q, name, stream.JobID("x"), stream.Replace(0)))(r)
		}
		first := enqueue("first")
		enqueue("second")
		third := enqueue("third")
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, j.Args) })
		kit.Check(r, third.Wait(r.Context()))
		kit.Check(r, enqueue("unrelated").Wait(r.Context()))
		kit.Eq(r, "result", kit.Must(job.Result[string](r.Context(), first))(r), "third")
	})
}

func TestResultWithAPointerReceiver(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, struct{ Sum big.Int }{*big.NewInt(42)}) })
		result := kit.Must(job.Result[struct{ Sum big.Int }](r.Context(), r.enqueue("a")))(r)
		kit.Eq(r, "sum", result.Sum.String(), "42")
	})
}

// waitingHandler enqueues a job, and keeps its worker until that has a result.
func (r *rig) waitingHandler(ctx ctxType, j *textJob) error {
	ticket, err := square.Enqueue(ctx, r.q, 3)
	if err == nil {
		err = ticket.Wait(ctx)
	}
	if err != nil {
		return stream.Reject(err)
	}
	return nil
}

func TestWorkersThatAllWaitGetGoing(t *testing.T) {
	withRig(t, job.Config{Workers: 3}, func(r *rig) {
		for i := range 20 {
			r.enqueue(fmt.Sprint(i))
		}
		r.run(r.waitingHandler)
		kit.Advance(8 * time.Second)
		r.wantLog(0, "job is dead")
		kit.Advance(3 * time.Second)

		outcomes := map[stream.JobOutcome]int{}
		for j, err := range r.q.Jobs().List(r.Context(), stream.JobFilter{Kind: "flow", States: []stream.JobState{stream.JobDead, stream.JobFinished}}) {
			kit.Check(r, err)
			outcomes[j.Outcome]++
		}
		kit.Eq(r, "jobs that have ended", outcomes[stream.JobAccepted]+outcomes[stream.JobDied], 20)
		kit.Eq(r, "the oldest waits have succeeded", outcomes[stream.JobAccepted] >= 2, true)
		r.wantJob("10", stream.JobDead, 1, "job.All")
	})
}

// One worker of another instance is enough, whether it is idle or busy.
func TestHandlerMayWaitWhileAnyWorkerCanGoOn(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			return kit.Must(job.Kind[int]{Name: "slow"}.Enqueue(ctx, r.q, 1, stream.NotBefore(time.Now().Add(time.Minute))))(r).Wait(ctx)
		})
		ticket := r.enqueue("a")
		kit.Advance(time.Second)

		other := kit.Must(job.Open(r.Context(), r.client, r.config))(r)
		job.Kind[int]{Name: "slow"}.Handle(other, func(ctxType, *job.Job[int]) error {
			time.Sleep(time.Minute)
			return nil
		})
		streamtest.Go(r, other.Run)
		kit.Check(r, ticket.Wait(r.Context()))
		r.wantJob("a", stream.JobFinished, 1, "")
	})
}

func TestTicketOfADeadJobWhoseSuccessorIsForgotten(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{KeepFinished: time.Minute}}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			return map[bool]error{true: stream.Reject(errBroken)}[j.Offset == 0]
		})
		dead := r.enqueue("a")
		kit.Says(r, dead.Wait(r.Context()), job.ErrDead, "broken")
		r.enqueue("a", stream.Replace(0))
		kit.Advance(2 * time.Minute)
		r.retryAll(0)
		r.wantLog(1, "finished as replaced", "id=a")

		r.wantUnknown(dead)
		r.enqueue("a")
		r.wantUnknown(dead)
	})
}

// otherFlow is the kind flow in the second topic of twoTopics.
var (
	otherFlow = job.Kind[string]{Name: flow.Name, Topic: "more"}
	twoTopics = job.Config{Queue: stream.QueueConfig{Topics: []string{"jobs", "more"}}}
)

// The overdue job ends after the one of the ticket, in another partition.
func TestTicketDoesNotLeadBackToAnOverdueJob(t *testing.T) {
	withRig(t, twoTopics, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			time.Sleep(10 * time.Second)
			return j.Finish(ctx, j.Args)
		})
		replace := func(kind job.Kind[string], args string) job.Ticket {
			defer kit.Advance(2 * time.Second)
			return kit.Must(kind.Enqueue(r.Context(), r.q, args, stream.JobID("a"), stream.Replace(time.Second)))(r)
		}
		replace(flow, "overdue")
		replaced := replace(otherFlow, "replaced")
		replace(flow, "last")
		kit.Advance(time.Minute)
		kit.Eq(r, "result", kit.Must(job.Result[string](r.Context(), replaced))(r), "last")
	})
}

// A queue that starts reads the topic "jobs" first.
func TestDuplicateInAnotherPartitionStaysOneAfterACrash(t *testing.T) {
	withRig(t, twoTopics, func(r *rig) {
		kit.Must(otherFlow.Enqueue(r.Context(), r.q, "first", stream.JobID("a")))(r)
		kit.Eq(r, "duplicate", r.enqueue("a").Duplicate, true)
		r.stop = func() {}
		r.powerCut()
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, j.Args) })
		r.wantResult("a", "first")
	})
}

// The successor dies, and comes back after an unrelated job of the id has finished in another partition.
func TestTicketLeadsToASuccessorThatEndsLast(t *testing.T) {
	withRig(t, twoTopics, func(r *rig) {
		replaced := r.enqueue("a", stream.NotBefore(time.Now().Add(time.Hour)))
		r.run(func(ctx ctxType, j *textJob) error {
			r.record(j.Args)
			if j.Args == "successor" && r.count(j.Args) == 1 {
				return stream.Reject(errBroken)
			}
			return j.Finish(ctx, j.Args)
		})
		kit.Must(flow.Enqueue(r.Context(), r.q, "successor", stream.JobID("a"), stream.Replace(0)))(r)
		dead := r.get("a")
		kit.Must(otherFlow.Enqueue(r.Context(), r.q, "unrelated", stream.JobID("a")))(r)
		kit.Advance(time.Second)
		r.runNow(filterOf(dead), 1)
		kit.Advance(time.Second)
		kit.Eq(r, "result", kit.Must(job.Result[string](r.Context(), replaced))(r), "successor")
	})
}

// The overdue job is still in work when its successor misses a deadline in another partition. A Cancel then takes its right to finish.
func TestTicketOfACancelledOverdueJob(t *testing.T) {
	withRig(t, twoTopics, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			time.Sleep(10 * time.Second)
			return j.Finish(ctx, j.Args)
		})
		overdue := r.enqueue("a")
		kit.Advance(2 * time.Second)
		deadline := stream.NotAfter(time.Now().Add(time.Second))
		kit.Must(otherFlow.Enqueue(r.Context(), r.q, "successor", stream.JobID("a"), stream.Replace(time.Second), deadline))(r)
		kit.Advance(2 * time.Second)
		kit.Must(r.q.Jobs().Cancel(r.Context(), stream.JobFilter{ID: "a"}))(r)
		kit.Advance(time.Minute)

		kit.Says(r, overdue.Wait(r.Context()), stream.ErrJobCancelled, "deadline")
	})
}
