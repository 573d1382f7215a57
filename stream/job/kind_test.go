package job_test

import (
	"context"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestRecord(t *testing.T) {
	kind := job.Kind[string]{Name: "k", Topic: "t", Key: func(s string) string { return s }, Codec: stream.StringCodec()}
	named := stream.Header{Key: stream.HeaderKind, Value: []byte("k")}
	typed := stream.Header{Key: "runnel.typed"}
	options := []stream.Header{stream.JobID("id"), stream.Replace(0), {Key: "spare"}}
	streamtest.RequireRecords(t,
		[]stream.Record{
			kit.Must(kind.Record(nil, "a", options[:2]...))(t), kit.Must(kind.Record(nil, "", options[:2]...))(t),
			kit.Must(kind.Record(nil, ""))(t),
		},
		stream.Record{Key: []byte("a"), Value: []byte("a"), Headers: []stream.Header{options[0], options[1], typed, named}},
		stream.Record{Key: []byte("id"), Headers: []stream.Header{options[0], options[1], typed, named}},
		stream.Record{Headers: []stream.Header{typed, named}})
	kit.Eq(t, "the caller's header", options[2].Key, "spare")

	kit.Says(t, errOf(flow.Record(nil, "")), stream.ErrInvalidConfig, "no Topic")
	kit.Says(t, errOf(flow.Enqueue(t.Context(), nil, "")), stream.ErrInvalidConfig, "nil")
	kit.Says(t, errOf(job.Kind[int]{Topic: "t"}.Record(nil, 0)), stream.ErrInvalidConfig, "Name")
	kit.Says(t, errOf(job.Kind[float64]{Name: "k", Topic: "t"}.Record(nil, math.NaN())), stream.ErrInvalidRecord, "NaN")
	kit.Says(t, errOf(kind.Record(nil, "", stream.JobID(strings.Repeat("x", 256)))), stream.ErrInvalidRecord, "256 bytes")
	kit.Says(t, errOf(kind.Record(nil, "", stream.Replace(0))), stream.ErrInvalidRecord, "no stream.JobID")

	type private struct{ to string }
	kit.Says(t, errOf(job.Kind[private]{Name: "k", Topic: "t"}.Record(nil, private{"ann"})), stream.ErrInvalidRecord, "exported")
	kit.Must(job.Kind[struct{}]{Name: "k", Topic: "t"}.Record(nil, struct{}{}))(t)
}

func TestKindsChooseTheirTopics(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{Topics: []string{"urgent", "jobs"}, Prioritize: true}}, func(r *rig) {
		urgent := job.Kind[string]{Name: "alert", Topic: "urgent", Codec: stream.StringCodec()}
		note := func(_ ctxType, j *textJob) error {
			r.record(j.Topic + ":" + j.Args)
			return nil
		}
		last := r.enqueue("a")
		kit.Must(urgent.Enqueue(r.Context(), r.q, "b"))(r)
		urgent.Handle(r.q, note)
		r.run(note)
		kit.Check(r, last.Wait(r.Context()))
		r.wantEvents("urgent:b jobs:a")

		streamtest.CreateTopic(r, r.client, "other", 1)
		urgent.Topic = "other"
		kit.Says(r, errOf(urgent.Enqueue(r.Context(), r.q, "")), stream.ErrInvalidConfig, `"other"`)
	})
}

func TestArgumentsThatDoNotDecodeAreRejected(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(succeed)
		ticket := kit.Must(job.Kind[int]{Name: "flow"}.Enqueue(r.Context(), r.q, 1, stream.JobID("a")))(r)
		r.wantJob("a", stream.JobDead, 1, "do not decode")
		kit.Says(r, ticket.Wait(r.Context()), job.ErrDead, `kind "flow"`)
	})
}

func TestLimitsOfAKind(t *testing.T) {
	kit.Slow(t)
	for args, want := range map[string]struct{ starts, lastError string }{
		"error":   {"0s 1h0m0s 3h0m0s", "broken"},
		"panic":   {"0s 1h0m0s 3h0m0s", "panicked: oops"},
		"timeout": {"0s 1h0m5s 3h0m10s", "deadline exceeded"},
		"delay":   {"0s 1s 2s", "broken"},
		"snooze":  {"0s 1h0m0s 3h0m0s 4h0m0s", "broken"},
		"reject":  {"0s", "broken"},
	} {
		withRig(t, job.Config{}, func(r *rig) {
			kind := job.Kind[string]{
				Name: "flow", MaxAttempts: 3, Timeout: 5 * time.Second,
				Backoff: func(attempt int) time.Duration { return time.Duration(attempt) * time.Hour },
			}
			start := time.Now()
			kind.Handle(r.q, func(ctx ctxType, j *textJob) error {
				r.record(time.Since(start).Round(time.Second).String())
				switch {
				case args == "panic":
					panic("oops")
				case args == "timeout":
					<-ctx.Done()
					return ctx.Err()
				case args == "delay":
					return stream.RetryAfter(time.Second, errBroken)
				case args == "snooze" && j.Attempt == 3 && !j.Snoozed:
					return stream.Snooze(time.Hour)
				case args == "reject":
					return stream.Reject(errBroken)
				}
				return errBroken
			})
			r.start()
			kit.Says(r, r.enqueue(args).Wait(r.Context()), job.ErrDead, want.lastError)
			r.wantEvents(want.starts)
		})
	}
}

func TestTickets(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		ctx := r.Context()
		first := kit.Must(square.Enqueue(ctx, r.q, 2, stream.JobID("a")))(r)
		second := kit.Must(square.Enqueue(ctx, r.q, 3, stream.JobID("a")))(r)
		plain := kit.Must(square.Enqueue(ctx, r.q, 4))(r)
		kit.Eq(r, "duplicates", []bool{first.Duplicate, second.Duplicate, plain.Duplicate}, []bool{false, true, false})
		cancelled := r.enqueue("cancelled")
		kit.Must(r.q.Jobs().Cancel(ctx, stream.JobFilter{ID: "cancelled"}))(r)
		r.run(succeed)
		kit.Eq(r, "duplicate", kit.Must(job.Result[int](ctx, second))(r), 4)
		kit.Eq(r, "plain", kit.Must(job.Result[int](ctx, plain))(r), 16)
		kit.Says(r, cancelled.Wait(ctx), stream.ErrJobCancelled, "")

		r.powerCut()
		r.run(succeed)
		plain.Queue = r.q
		kit.Eq(r, "after the crash", kit.Must(job.Result[int](ctx, plain))(r), 16)
		kit.Says(r, errOf(job.Result[string](ctx, plain)), job.ErrWrongType, "has succeeded")
		kit.Says(r, errOf(job.Result[int](ctx, r.enqueue("none"))), job.ErrWrongType, "no value")
		kit.Eq(r, "no result", kit.Must(job.ResultOf[*int](ctx, r.q, "none"))(r), nil)
		kit.Says(r, errOf(job.ResultOf[int](ctx, r.q, "")), stream.ErrUnknownJob, "empty")
		kit.Says(r, job.Ticket{}.Wait(ctx), stream.ErrInvalidConfig, "no Queue")

		impatient, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		kit.Says(r, r.enqueue("late", stream.NotBefore(time.Now().Add(day))).Wait(impatient), context.DeadlineExceeded, "")
	})
}

func TestEnqueueOnAFullDisk(t *testing.T) {
	withDiskRig(t, job.Config{}, func(r *rig) {
		ctx := r.Context()
		r.enqueue("a")
		streamtest.FillDisk(r, r.eng)
		kit.Says(r, errOf(square.Enqueue(ctx, r.q, 1)), stream.ErrDiskFull, "disk is full")
		kit.Says(r, errOf(square.Enqueue(ctx, r.q, 1, stream.JobID("b"))), stream.ErrDiskFull, "disk is full")
	})
}

func TestLastReplacementRunsWithManyPartitions(t *testing.T) {
	withRig(t, job.Config{Topic: stream.TopicConfig{Partitions: 8}}, func(r *rig) {
		due := stream.NotBefore(time.Now().Add(time.Minute))
		first := r.enqueue("a", due)
		for i := range 20 {
			ticket := kit.Must(flow.Enqueue(r.Context(), r.q, fmt.Sprint(i), stream.JobID("a"), stream.Replace(0), due))(r)
			kit.Eq(r, "partition", ticket.Partition, first.Partition)
		}
		r.run(func(ctx ctxType, j *textJob) error {
			r.record(j.Args)
			return j.Finish(ctx, j.Args)
		})
		kit.Eq(r, "result", kit.Must(job.Result[string](r.Context(), first))(r), "19")
		r.wantEvents("19")
	})
}

func TestFinishEnqueuesTheNextRound(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{DedupWindow: day}}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			round, err := r.step(ctx, j.Args) // no round sees the notes of the one before
			if err != nil || len(round) == 3 {
				return err
			}
			next := kit.Must(flow.Record(r.q, round+"+", stream.JobID(j.ID), stream.NotBefore(j.Now().Add(time.Hour))))(r)
			return j.Finish(ctx, nil, next)
		})
		r.enqueue("a")
		kit.Advance(3 * time.Hour)
		r.wantEvents("a a+ a++")
	})
}

// Jobs to which a handler passes the headers of a row's job do not share its token.
func TestRecordDropsAToken(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			r.record(j.Token())
			if j.Args != "order" {
				return nil
			}
			for range 3 {
				if _, err := flow.Enqueue(ctx, r.q, "pay", j.Headers...); err != nil {
					return err
				}
			}
			return nil
		})
		row := kit.Must(flow.Record(r.q, "order"))(r)
		row.Headers = append(row.Headers, stream.Header{Key: "runnel.outbox", Value: []byte(strings.Repeat("A", 26))})
		streamtest.ProduceRecords(r, r.client, "jobs", row)
		r.wantDistinctEvents(4, 4)
	})
}
