package job_test

import (
	"cmp"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// outage is a value whose schema registry is away: it does not encode before one time, and does not decode before another.
type outage struct{ EncodesAt, DecodesAt time.Time }

type plainOutage outage

func awayUntil(end time.Time) error {
	if time.Now().Before(end) {
		return stream.RetryAfter(time.Second, errors.New("the registry is away"))
	}
	return nil
}

func (o outage) MarshalJSON() ([]byte, error) {
	data, err := json.Marshal(plainOutage(o))
	return data, cmp.Or(err, awayUntil(o.EncodesAt))
}

func (o *outage) UnmarshalJSON(data []byte) error {
	if err := json.Unmarshal(data, (*plainOutage)(o)); err != nil {
		return err
	}
	return awayUntil(o.DecodesAt)
}

// The queue's backoff is a minute, so the jobs end in time only if the codec's delay counts.
func TestCodecThatAsksForARetryKillsNoJob(t *testing.T) {
	withRig(t, job.Config{Workers: 16}, func(r *rig) {
		kind := job.Kind[outage]{Name: "registered", Codec: stream.JSONCodec[outage]()}
		end := time.Now().Add(5 * time.Second)
		unwritable, unreadable := outage{EncodesAt: end}, outage{DecodesAt: end}
		step := func(ctx ctxType, value outage) error {
			return errOf(job.Try(ctx, "step", once, func(ctxType) (outage, error) {
				r.record("step")
				return value, nil
			}))
		}
		type outageJob = job.Job[outage]
		handlers := map[string]func(ctxType, *outageJob) error{
			"arguments":  func(ctxType, *outageJob) error { return nil },
			"write step": func(ctx ctxType, _ *outageJob) error { return step(ctx, unwritable) },
			"read step":  func(ctx ctxType, _ *outageJob) error { return step(ctx, unreadable) },
			"result":     func(ctx ctxType, j *outageJob) error { return j.Finish(ctx, unwritable) },
			"progress":   func(ctx ctxType, _ *outageJob) error { return job.Progress(ctx, unwritable) },
			"record":     func(ctxType, *outageJob) error { return errOf(kind.Record(r.q, unwritable)) },
			"send":       func(ctx ctxType, j *outageJob) error { return job.Send(ctx, r.q, j.ID, "box", "", unwritable) },
			"receive":    func(ctx ctxType, _ *outageJob) error { return errOf(job.Receive[outage](ctx, "item", "box", 0)) },
			"await":      func(ctx ctxType, _ *outageJob) error { return errOf(job.Await[outage](ctx, "go", 0)) },
			"all":        func(ctx ctxType, _ *outageJob) error { return errOf(job.All[outage](ctx, "all", r.child("child"))) },
			"continue": func(ctx ctxType, j *outageJob) error {
				if j.Args.EncodesAt.IsZero() {
					return j.Continue(ctx, unwritable)
				}
				return nil
			},
		}
		for id := range handlers {
			args := map[string]outage{"arguments": unreadable}[id]
			kit.Must(kind.Enqueue(r.Context(), r.q, args, stream.JobID(id)))(r)
		}
		kit.Must(kind.Enqueue(r.Context(), r.q, outage{DecodesAt: end.Add(day)}, stream.JobID("hopeless")))(r)
		kit.Check(r, job.Send(r.Context(), r.q, "receive", "box", "", unreadable))
		kit.Check(r, job.Signal(r.Context(), r.q, "await", "go", unreadable))
		kind.Handle(r.q, func(ctx ctxType, j *outageJob) error { return handlers[j.ID](ctx, j) })
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, unreadable) })

		kit.Advance(10 * time.Second)
		for id := range handlers {
			if j := r.get(id); j.Outcome != stream.JobAccepted {
				r.Errorf("job %s is %v with %q", id, j.State, j.LastError)
			}
		}
		r.wantEvents("step step")
		kit.Advance(3 * time.Hour)
		r.wantJob("hopeless", stream.JobDead, 10, "the registry is away")
	})
}

func TestStepWaitsForItsCodecOnlyUntilTheAttemptEnds(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{MaxRunTime: 5 * time.Second, MaxAttempts: 2}}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, _ *textJob) error {
			return errOf(job.Try(ctx, "step", job.Retry{}, func(ctxType) (outage, error) {
				return outage{EncodesAt: time.Now().Add(day)}, nil
			}))
		})
		kit.Advance(15 * time.Second)
		r.wantJob("a", stream.JobDead, 2, "the registry is away")
	})
}

func TestTypedHandlerPassesOnTheDelayOfItsCodec(t *testing.T) {
	handler := stream.TypedHandler(stream.StringCodec(), stream.JSONCodec[outage](), nil)
	value := kit.Must(json.Marshal(outage{DecodesAt: time.Now().Add(day)}))(t)
	err := handler(t.Context(), &stream.Delivery{Value: value})
	delay, _ := stream.DelayOf(err)
	kit.Eq(t, "delay", delay, time.Second)
	kit.Eq(t, "it is rejected", stream.IsRejection(err), false)
}
