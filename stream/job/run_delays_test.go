package job_test

import (
	"cmp"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// The backoff of the rig's queue is a minute.
func TestRetryAfterKeepsItsDelayForFiveRetries(t *testing.T) {
	constant := func(d time.Duration) func(int) time.Duration { return func(int) time.Duration { return d } }
	for name, c := range map[string]struct {
		ofKind, ofStep func(int) time.Duration
		isStep         bool
		own, later     time.Duration
	}{
		"queue":                   {own: 10 * time.Second, later: time.Minute},
		"longer than the backoff": {own: 90 * time.Second, later: 90 * time.Second},
		"kind":                    {ofKind: constant(30 * time.Second), own: 10 * time.Second, later: 30 * time.Second},
		"step of the queue":       {isStep: true, own: 10 * time.Second, later: time.Minute},
		"step of the kind":        {isStep: true, ofKind: constant(30 * time.Second), own: 10 * time.Second, later: 30 * time.Second},
		"step": {
			isStep: true, ofKind: constant(30 * time.Second), ofStep: constant(20 * time.Second), own: 10 * time.Second, later: 20 * time.Second,
		},
		"the kind's backoff alone": {ofKind: constant(20 * time.Second), later: 20 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				calls := make(chan time.Time, 8)
				send := func(ctxType) (int, error) {
					calls <- time.Now()
					switch {
					case len(calls) == cap(calls):
						return 0, nil
					case c.own == 0:
						return 0, errBroken
					}
					return 0, fmt.Errorf("429: %w", stream.RetryAfter(c.own, errBroken))
				}
				mail := job.Kind[string]{Name: "mail", Backoff: c.ofKind}
				mail.Handle(r.q, func(ctx ctxType, _ *textJob) error {
					if c.isStep {
						return errOf(job.Try(ctx, "send", job.Retry{Backoff: c.ofStep}, send))
					}
					return errOf(send(ctx))
				})
				r.start()
				kit.Check(r, kit.Must(mail.Enqueue(r.Context(), r.q, ""))(r).Wait(r.Context()))
				last := <-calls
				for retry := 1; retry < cap(calls); retry++ {
					want, next := c.later, <-calls
					if retry <= 5 {
						want = cmp.Or(c.own, want)
					}
					kit.Eq(r, fmt.Sprint("delay of retry ", retry), next.Sub(last).Round(5*time.Second), want)
					last = next
				}
			})
		})
	}
}

// The vendor takes 10 mails a minute, so the last of 200 needs 20 minutes.
func TestRateLimitOfAVendorKillsNoJob(t *testing.T) {
	withDaysRig(t, job.Config{}, func(r *rig) {
		kit.Check(r, r.q.Close(r.Context()))
		r.config.Queue.Backoff = nil
		r.open()
		for i := range 200 {
			r.enqueue(fmt.Sprint(i))
		}
		sent := map[int64]int{} // by minute
		r.run(func(ctxType, *textJob) error {
			if minute := time.Now().Unix() / 60; sent[minute] < 10 {
				sent[minute]++
				return nil
			}
			return stream.RetryAfter(time.Minute, errBroken)
		})
		kit.Advance(3 * time.Hour)
		kit.Eq(r, "unfinished jobs", r.list(stream.JobFilter{}), nil)
	})
}

func TestBackoffThatOverflowsUsesNoAttemptsAtOnce(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		hook := job.Kind[string]{Name: "hook", MaxAttempts: 80, Backoff: func(attempt int) time.Duration {
			return min(time.Second<<attempt, 2*time.Second)
		}}
		hook.Handle(r.q, func(ctxType, *textJob) error { return errBroken })
		r.start()
		kit.Must(hook.Enqueue(r.Context(), r.q, "", stream.JobID("hook")))(r)
		kit.Advance(5 * time.Minute)
		r.wantJob("hook", stream.JobRetrying, 34, "broken")
	})
}

// The job fails at its deadline in its last attempt. It is cancelled all the same, and so its undo runs.
func TestNotAfterIsTheDeadlineOfTheContext(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{MaxAttempts: 1}}, func(r *rig) {
		r.handleRefunds()
		notAfter := time.Now().Add(time.Minute)
		ticket := r.enqueue("order", stream.NotAfter(notAfter))
		r.run(func(ctx ctxType, _ *textJob) error {
			deadline, _ := ctx.Deadline()
			kit.Eq(r, "deadline", deadline.Sub(notAfter).Round(time.Second), 0)
			kit.Check(r, r.undo(ctx, "refund", "a"))
			<-ctx.Done()
			kit.Eq(r, "end of the context", []error{ctx.Err(), context.Cause(ctx)}, []error{context.DeadlineExceeded, stream.ErrJobCancelled})
			return ctx.Err()
		})
		kit.Is(r, ticket.Wait(r.Context()), stream.ErrJobCancelled)
		kit.Advance(time.Minute)
		r.wantEvents("<a a>")
		r.wantLog(0, "is dead")
	})
}

func TestCancelEndsTheContextBeforeNotAfter(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("order", stream.NotAfter(time.Now().Add(10*time.Minute)))
		r.run(func(ctx ctxType, _ *textJob) error {
			<-ctx.Done()
			r.record(fmt.Sprint(ctx.Err(), ": ", context.Cause(ctx) == stream.ErrJobCancelled))
			return nil
		})
		kit.Advance(time.Second)
		r.cancel(stream.JobFilter{ID: "order"}, 1)
		kit.Advance(time.Minute)
		r.wantEvents("context canceled: true")
	})
}

// The job's NotAfter comes after 10 s. (G28)
func TestStepAfterAnUndoRunsOnAfterNotAfter(t *testing.T) {
	for name, c := range map[string]struct {
		retry       job.Retry
		kindTimeout time.Duration
		want        time.Duration
	}{
		"for DrainTimeout":              {want: 40 * time.Second},
		"until its Timeout":             {retry: job.Retry{Timeout: 20 * time.Second}, want: 20 * time.Second},
		"until the Timeout of its kind": {retry: job.Retry{RunToEnd: true}, kindTimeout: time.Minute, want: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.handleRefunds()
				booking := job.Kind[string]{Name: "booking", Timeout: c.kindTimeout}
				booking.Handle(r.q, func(ctx ctxType, _ *textJob) error {
					kit.Check(r, r.undo(ctx, "release", "a"))
					return errOf(job.Try(ctx, "book", c.retry, func(ctx ctxType) (int, error) {
						began := time.Now()
						<-ctx.Done()
						r.record(time.Since(began).Round(5 * time.Second).String())
						return 0, ctx.Err()
					}))
				})
				r.start()
				kit.Must(booking.Enqueue(r.Context(), r.q, "", stream.NotAfter(time.Now().Add(10*time.Second))))(r)
				kit.Advance(2 * time.Minute)
				r.wantEvents(c.want.String() + " <a a>")
			})
		})
	}
}

func TestSuccessAfterNotAfterIsIgnored(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error {
			<-ctx.Done()
			return nil
		})
		for i := range time.Duration(10) { // the queue's own cancel comes a little before or after the context's end
			ticket := r.enqueue("order", stream.NotAfter(time.Now().Add(time.Second+i*137*time.Millisecond)))
			kit.Is(r, ticket.Wait(r.Context()), stream.ErrJobCancelled)
		}
	})
}
