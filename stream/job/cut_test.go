package job_test

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	undoAfterCut = "undo follows a step that was cut short"
	bookingTime  = 20 * time.Second
)

// A booking takes several leases, so a worker learns of a cancel meanwhile and has to renew the lease after that.
var bookings = job.Config{Workers: 4, Queue: stream.QueueConfig{Lease: 3 * time.Second}}

func (r *rig) book(ctx ctxType, retry job.Retry) error {
	return cmp.Or(r.undo(ctx, "release", "release"), r.callVendor(retry)(ctx))
}

// callVendor returns a step whose vendor gets the booking even if the caller gives up.
func (r *rig) callVendor(retry job.Retry) func(ctxType) error {
	return r.branch("book", retry, func(ctx ctxType, calls int) error {
		time.AfterFunc(bookingTime-time.Millisecond, func() { r.record("booked") })
		return takes(bookingTime)(ctx, calls)
	})
}

// runTrip has the job "trip" run for a second.
func (r *rig) runTrip(trip func(ctxType) error, headers ...stream.Header) {
	r.handleRefunds()
	r.enqueue("trip", headers...)
	r.run(func(ctx ctxType, j *textJob) error {
		if j.Args != "trip" {
			return nil
		}
		if err := trip(ctx); err != nil {
			return err
		}
		return cmp.Or(r.branch("next", job.Retry{RunToEnd: true}, failFirst(0))(ctx), job.Sleep(ctx, "rest", time.Hour))
	})
	kit.Advance(time.Second)
}

func (r *rig) replaceTrip() {
	kit.Must(flow.Enqueue(r.Context(), r.q, "other", stream.JobID("trip"), stream.Replace(0)))(r)
}

// (G28)
func TestUndoWaitsForItsStep(t *testing.T) {
	kit.Slow(t)
	for name, play := range map[string]func(r *rig, book func(ctxType) error){
		"cancel": func(r *rig, book func(ctxType) error) {
			r.runTrip(book)
			r.cancel(stream.JobFilter{ID: "trip"}, 1)
		},
		"deadline": func(r *rig, book func(ctxType) error) {
			r.runTrip(book, stream.NotAfter(time.Now().Add(10*time.Second)))
		},
		"replacement": func(r *rig, book func(ctxType) error) {
			r.runTrip(book)
			r.replaceTrip()
		},
		"abort in a group": func(r *rig, book func(ctxType) error) {
			r.runTrip(func(ctx ctxType) error {
				return inGroup(ctx, book, func(ctxType) error {
					time.Sleep(time.Second)
					return job.Abort(errBroken)
				})
			})
		},
		"handler does not wait": func(r *rig, book func(ctxType) error) {
			r.runTrip(func(ctx ctxType) error {
				go func() { _ = book(ctx) }()
				<-ctx.Done()
				return ctx.Err()
			})
			r.cancelTree("trip", 1)
		},
		"beside a step of the handler": func(r *rig, _ func(ctxType) error) {
			r.runTrip(func(ctx ctxType) error {
				branch := make(chan error)
				go func() {
					err := r.undo(ctx, "release", "release")
					time.Sleep(200 * time.Millisecond)
					branch <- cmp.Or(err, r.callVendor(job.Retry{})(ctx))
				}()
				time.Sleep(100 * time.Millisecond)
				return cmp.Or(errOf(job.Try(ctx, "quote", job.Retry{}, func(ctxType) (int, error) { return 0, nil })), <-branch)
			})
			r.cancelTree("trip", 1)
		},
		"in a replay": func(r *rig, _ func(ctxType) error) {
			r.runTrip(func(ctx ctxType) error {
				if err := cmp.Or(r.undo(ctx, "release", "release"), job.Sleep(ctx, "think", 100*time.Millisecond)); err != nil {
					return err
				}
				return r.callVendor(job.Retry{})(ctx)
			})
			r.cancelTree("trip", 1)
		},
		"stop": func(r *rig, book func(ctxType) error) {
			r.runTrip(book)
			r.cancelTree("trip", 1)
			stop := r.stop
			r.open() // another worker is ready for the undo
			r.handleRefunds()
			r.start()
			stop()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, bookings, func(r *rig) {
				play(r, func(ctx ctxType) error { return r.book(ctx, job.Retry{}) })
				kit.Advance(30 * time.Second)
				r.wantEvents("book booked <release release>")
				r.wantLog(0, undoAfterCut)
			})
		})
	}
}

// A worker learns of the cancel when it renews its lease.
func TestWhenAStepSeesACancel(t *testing.T) {
	kit.Slow(t)
	for name, c := range map[string]struct {
		before func(r *rig, ctx ctxType) error
		retry  job.Retry
		after  time.Duration
	}{
		"without an undo": {before: func(*rig, ctxType) error { return nil }},
		"after an undo":   {before: func(r *rig, ctx ctxType) error { return r.undo(ctx, "release", "a") }, after: 30 * time.Second},
		"after the replayed step of an undo": {before: func(r *rig, ctx ctxType) error {
			return cmp.Or(r.undo(ctx, "release", "a"), errOf(r.step(ctx, "book")), job.Sleep(ctx, "think", 100*time.Millisecond))
		}},
		"RunToEnd": {func(r *rig, ctx ctxType) error { return r.undo(ctx, "release", "a") }, job.Retry{RunToEnd: true}, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, bookings, func(r *rig) {
				ended := make(chan time.Time, 1)
				r.runTrip(func(ctx ctxType) error {
					if err := c.before(r, ctx); err != nil {
						return err
					}
					return r.branch("slow", c.retry, func(ctx ctxType, calls int) error {
						defer func() { ended <- time.Now() }()
						return takes(time.Minute+time.Second)(ctx, calls)
					})(ctx)
				})
				r.cancel(stream.JobFilter{ID: "trip"}, 1)
				cancelled := time.Now()
				kit.Eq(r, "time until the step has ended", (<-ended).Sub(cancelled).Round(10*time.Second), c.after)
				kit.Advance(5 * time.Second)
			})
		})
	}
}

// The handler ends while its step still runs, and nothing cancels that step.
func TestJobEndsWithoutTheStepThatItsHandlerLeavesBehind(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.runTrip(func(ctx ctxType) error {
			if err := r.undo(ctx, "release", "release"); err != nil {
				return err
			}
			go func() { _ = r.branch("watch", job.Retry{}, takes(time.Minute))(ctx) }()
			time.Sleep(time.Second)
			return job.Abort(errBroken)
		})
		kit.Advance(25 * time.Second)
		r.wantEvents("watch")
		kit.Advance(10 * time.Second)
		r.wantEvents("watch <release release>")
		kit.Advance(time.Minute)
	})
}

// The queue refuses the notes of the calls inside the step, and the cancel also cuts a step beside it.
func TestStepThatRunsToItsEndOutlastsItsOwnCalls(t *testing.T) {
	withRig(t, bookings, func(r *rig) {
		book := r.branch("book", job.Retry{RunToEnd: true}, func(ctx ctxType, calls int) error {
			return cmp.Or(
				r.branch("submit", once, takes(5*time.Second))(ctx), job.Progress(ctx, "submitted"),
				r.branch("confirm", once, takes(5*time.Second))(ctx), r.branch("booked", once, failFirst(0))(ctx),
			)
		})
		beside := func(ctx ctxType) error {
			return errOf(job.Try(ctx, "beside", job.Retry{}, func(ctx ctxType) (int, error) { return 0, takes(time.Hour)(ctx, 0) }))
		}
		r.runTrip(func(ctx ctxType) error {
			return cmp.Or(r.undo(ctx, "release", "release"), errOf(r.step(ctx, "first")), inGroup(ctx, book, beside))
		})
		r.cancel(stream.JobFilter{ID: "trip"}, 1)
		kit.Advance(30 * time.Second)
		r.wantEvents("first book submit confirm booked <release release>")
	})
}

// The handler has cancelled the group, and another branch waits. Neither has cut the step short, so its timeout uses an attempt.
func TestTimeoutOfAStepThatRunsToItsEndCounts(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, _ *textJob) error {
			fail := func(ctx ctxType) error {
				time.Sleep(time.Second)
				return errBroken
			}
			wait := func(ctx ctxType) error {
				time.Sleep(2 * time.Second)
				return job.Sleep(ctx, "rest", time.Hour)
			}
			return inGroup(ctx, fail, wait, r.branch("book", job.Retry{Timeout: 5 * time.Second, RunToEnd: true}, takes(time.Minute)))
		})
		kit.Advance(10 * time.Second)
		r.wantJob("a", stream.JobRetrying, 0, `step "book", attempt 1`)
	})
}

func TestUndoAfterACutIsLogged(t *testing.T) {
	kit.Slow(t)
	cancel := func(r *rig) { r.cancel(stream.JobFilter{ID: "trip"}, 1) }
	timeout := job.Retry{Timeout: 5 * time.Second, RunToEnd: true}
	for name, c := range map[string]struct {
		retry  job.Retry
		limits func(*stream.QueueConfig)
		end    func(r *rig)
		says   string
	}{
		"cancel":                 {limits: func(c *stream.QueueConfig) { c.DrainTimeout = time.Second }, end: cancel, says: "step=book"},
		"timeout after a cancel": {retry: timeout, end: cancel, says: "step=book"},
		"timeout when replaced":  {retry: timeout, end: (*rig).replaceTrip, says: "step=book"},
		"timeout before a cancel": {retry: timeout, says: "step=book", end: func(r *rig) {
			kit.Advance(5 * time.Second)
			cancel(r)
		}},
		"MaxRunTime": {job.Retry{RunToEnd: true}, func(c *stream.QueueConfig) { c.MaxRunTime = 5 * time.Second }, cancel, "step=book"},
		"stop": {job.Retry{RunToEnd: true}, func(c *stream.QueueConfig) { c.DrainTimeout = time.Second }, func(r *rig) {
			r.deploy()
			cancel(r)
			r.handleRefunds()
			r.start()
		}, "step=book"},
	} {
		t.Run(name, func(t *testing.T) {
			config := bookings
			if c.limits != nil {
				c.limits(&config.Queue)
			}
			withRig(t, config, func(r *rig) {
				r.runTrip(func(ctx ctxType) error { return r.book(ctx, c.retry) })
				c.end(r)
				kit.Advance(30 * time.Second)
				r.wantEvents("book <release release> booked")
				r.wantLog(1, undoAfterCut, "id=trip", c.says)
			})
		})
	}
}

func TestUndoAfterACrashIsLogged(t *testing.T) {
	config := bookings
	config.Queue.DrainTimeout = time.Second
	withRig(t, config, func(r *rig) {
		r.runTrip(func(ctx ctxType) error {
			return cmp.Or(r.undo(ctx, "release", "release"), r.branch("book", job.Retry{}, func(ctxType, int) error {
				time.Sleep(bookingTime) // like a process that is gone, it saves nothing
				return nil
			})(ctx))
		})
		r.powerCut()
		r.cancel(stream.JobFilter{ID: "trip"}, 1)
		kit.Advance(30 * time.Second)
		r.wantLog(1, undoAfterCut, "id=trip", "a crash or a stop")
	})
}

// Neither a job without undos is logged, nor a step that has succeeded since it was cut short.
func TestCutWithoutDangerIsNotLogged(t *testing.T) {
	withRig(t, bookings, func(r *rig) {
		r.handleRefunds()
		r.enqueue("no undo")
		r.enqueue("has succeeded")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "no undo" {
				return r.branch("slow", job.Retry{}, takes(time.Minute))(ctx)
			}
			return cmp.Or(r.undo(ctx, "release", "release"), r.branch("book", job.Retry{Backoff: quickly}, func(_ ctxType, calls int) error {
				return map[int]error{1: context.DeadlineExceeded}[calls]
			})(ctx), job.Sleep(ctx, "rest", time.Hour))
		})
		kit.Advance(10 * time.Second)
		r.cancel(stream.JobFilter{All: true}, 2)
		kit.Advance(10 * time.Second)
		kit.Eq(r, "undos", r.count("release>"), 1)
		r.wantLog(0, undoAfterCut)
	})
}

// The undos begin when the lease has run out, so the step has to end then, though a cancel has come first.
func TestStepRunsToItsEndOnlyWhileLeased(t *testing.T) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		if kind != backendtest.Worker {
			t.Skip("it takes away the server of a worker")
		}
		runRig(t, kind, stream.Options{}, bookings, func(r *rig) {
			var cause error
			r.runTrip(r.branch("book", job.Retry{RunToEnd: true}, func(ctx ctxType, calls int) error {
				err := takes(bookingTime)(ctx, calls)
				cause = context.Cause(ctx)
				r.record("ended")
				return err
			}))
			r.cancel(stream.JobFilter{ID: "trip"}, 1)
			kit.Advance(5 * time.Second)
			r.wantEvents("book")
			kit.Check(r, r.eng.Close())
			kit.Advance(bookings.Queue.Lease + time.Second)
			r.wantEvents("book ended")
			kit.Is(r, cause, stream.ErrLeaseLost)
			r.eng = streamtest.Restart(r, r.eng)
		})
	})
}
