package otel_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var errMail = &fs.PathError{Op: "open", Path: "mail", Err: fs.ErrNotExist}

type handler = func(context.Context, *stream.Delivery) error

func (r *rig) work(ctx context.Context, c stream.QueueConfig, fn handler) (stop func()) {
	c.Backoff = func(int) time.Duration { return time.Minute }
	q := r.queue(c)
	return streamtest.Go(r.t, func(running context.Context) error {
		return q.Run(trace.ContextWithSpan(running, trace.SpanFromContext(ctx)), fn)
	})
}

// One trace leads from a request to the third attempt of its job, and to what that produces.
func TestTraceReachesTheThirdAttempt(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprint("restarts=", restarts), func(t *testing.T) {
			run(t, func(t *testing.T, r *rig) {
				sent := r.order(stream.JobID("welcome-7"))
				wantParent(t, r.spans("send orders", 1)[0], r.spans("request", 1)[0].SpanContext())
				startup, ambient := r.request()
				mail := func(ctx context.Context, d *stream.Delivery) error {
					if d.Attempt < 3 {
						return errMail
					}
					_, err := r.producer().ProduceSync(ctx, &stream.Record{Topic: "bills"})
					return err
				}
				stop := r.work(startup, stream.QueueConfig{}, mail)
				time.Sleep(90 * time.Second)
				r.spans("process orders", 2)
				if restarts {
					restarted := streamtest.Restart(t, r.engine)
					stop()
					r.wrap(restarted)
					r.work(startup, stream.QueueConfig{}, mail)
				}
				time.Sleep(time.Hour)

				attempts := r.spans("process orders", 3)
				for i, attempt := range attempts {
					wantParent(t, attempt, sent)
					wantLinks(t, attempt, sent, ambient)
					kit.Eq(t, "kind", attempt.SpanKind(), trace.SpanKindConsumer)
					kit.Eq(t, "failed", attempt.Status().Code == codes.Error, i < 2)
					wantAttributes(t, attempt, map[string]string{
						"messaging.system": "runnel", "messaging.operation.name": "process",
						"messaging.operation.type": "process", "messaging.destination.name": "orders",
						"messaging.destination.partition.id": "0", "messaging.kafka.offset": "0",
						"messaging.consumer.group.name": "mail", "messaging.message.id": "welcome-7",
						"messaging.kafka.message.key": "", "runnel.job.attempt": strconv.Itoa(i + 1),
					})
				}
				wantParent(t, r.spans("send bills", 1)[0], attempts[2].SpanContext())
			})
		})
	}
}

// The span says how the handler has ended, and the queue still gets its answer.
func TestResultsOfAHandler(t *testing.T) {
	returns := func(err error) handler { return func(context.Context, *stream.Delivery) error { return err } }
	waits := func(ctx context.Context, _ *stream.Delivery) error {
		<-ctx.Done()
		return ctx.Err()
	}
	for name, c := range map[string]struct {
		handler                           handler
		result, errorType, delay, overrun string
		state                             stream.JobState
	}{
		"nil":    {handler: returns(nil), result: "accepted", state: stream.JobFinished},
		"error":  {handler: returns(errMail), result: "failed", errorType: "*fs.PathError"},
		"Snooze": {handler: returns(stream.Snooze(time.Hour)), result: "snoozed", delay: "3600"},
		"RetryAfter": {
			handler: returns(stream.RetryAfter(time.Hour, errMail)), result: "failed", errorType: "*fs.PathError",
			delay: "3600",
		},
		"Reject": {
			handler: returns(fmt.Errorf("mail: %w", stream.Reject(errMail))), result: "rejected",
			errorType: "*fs.PathError", state: stream.JobDead,
		},
		"Reject nil": {handler: returns(stream.Reject(nil)), result: "rejected", errorType: "_OTHER"},
		"panic":      {handler: func(context.Context, *stream.Delivery) error { panic("boom") }, errorType: "panic"},
		"Goexit": {errorType: "panic", handler: func(context.Context, *stream.Delivery) error {
			runtime.Goexit()
			return nil
		}},
		"overrun": {handler: waits, result: "failed", errorType: "context deadline exceeded", overrun: "true"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, r *rig) {
				r.order(stream.JobID("7"))
				r.work(t.Context(), stream.QueueConfig{MaxRunTime: time.Second, DedupWindow: time.Hour}, c.handler)
				time.Sleep(30 * time.Second)
				attempt := r.spans("process orders", 1)[0]
				kit.Eq(t, "failed", attempt.Status().Code == codes.Error, c.errorType != "")
				wantAttributes(t, attempt, map[string]string{
					"runnel.job.result": c.result, "error.type": c.errorType, "runnel.job.delay": c.delay,
					"runnel.job.overrun": c.overrun,
				})
				job := kit.Must(r.engine.Jobs("mail").Get(t.Context(), "7"))(t)
				kit.Eq(t, "finished", job.State == stream.JobFinished, c.state == stream.JobFinished)
				if c.state == stream.JobDead {
					kit.Eq(t, "state", job.State, c.state)
				}
			})
		})
	}

	// Neither is the job's fault.
	for _, result := range []string{"cancelled", "interrupted"} {
		t.Run(result, func(t *testing.T) {
			run(t, func(t *testing.T, r *rig) {
				r.order(stream.JobID("7"))
				stop := r.work(t.Context(), stream.QueueConfig{DrainTimeout: time.Second}, waits)
				time.Sleep(time.Second)
				if result == "cancelled" {
					kit.Must(r.engine.Jobs("mail").Cancel(t.Context(), stream.JobFilter{ID: "7"}))(t)
					synctest.Wait()
				}
				stop()
				wantAttributes(t, r.spans("process orders", 1)[0], map[string]string{
					"runnel.job.result": result, "error.type": "",
				})
			})
		})
	}
}

// A job without a trace starts one, and does not join that of Run's context.
func TestJobWithoutATrace(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		streamtest.Produce(t, r.engine, "orders", "plain")
		startup, ambient := r.request()
		r.work(startup, stream.QueueConfig{}, func(context.Context, *stream.Delivery) error { return nil })
		time.Sleep(time.Second)
		attempt := r.spans("process orders", 1)[0]
		kit.Eq(t, "has a parent", attempt.Parent().IsValid(), false)
		wantLinks(t, attempt, ambient)
	})
}

func TestReceiveAndAnswers(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		first, second := r.order(), r.order()
		q := r.queue(stream.QueueConfig{})
		time.Sleep(time.Second)
		ctx, worker := r.request()
		ds := kit.Must(q.Receive(ctx, 2))(t)
		receive := r.spans("receive orders", 1)[0]
		wantParent(t, receive, worker)
		wantLinks(t, receive, first, second)

		kit.Check(t, q.Release(ctx, time.Second, ds...))
		wantParent(t, r.spans("release orders", 2)[1], second)
		time.Sleep(time.Minute)
		ds = kit.Must(q.Receive(ctx, 2))(t)
		kit.Check(t, q.Accept(ctx, ds[0]))
		kit.Check(t, q.Reject(r.Context(ctx, ds[1].Headers), errMail, ds[1]))
		wantParent(t, r.spans("accept orders", 1)[0], first)
		wantParent(t, r.spans("reject orders", 1)[0], second)

		kit.Eq(t, "refused", errors.Is(q.Accept(ctx, ds[0], nil), stream.ErrLeaseLost), true)
		wantAttributes(t, r.spans("accept orders", 2)[1], map[string]string{
			"error.type": "the lease has ended", "runnel.job.attempt": "2", "messaging.operation.type": "settle",
		})
	})
}
