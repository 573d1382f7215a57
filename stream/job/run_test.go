package job_test

import (
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// All methods of this error panic, also Unwrap and Timeout.
var nilPathError *fs.PathError

type textlessError struct{}

func (textlessError) Error() string { panic("no text") }

// unstorable fails with a textlessError as a step's value, and as a job's arguments.
type unstorable struct{}

func (unstorable) MarshalJSON() ([]byte, error) { return nil, textlessError{} }
func (*unstorable) UnmarshalJSON([]byte) error  { return textlessError{} }

// An error whose methods panic means what any other would mean in its place.
func TestBrokenErrorChangesNoOutcome(t *testing.T) {
	failsWith := func(err error) func(r *rig, ctx ctxType, id string) error {
		return func(r *rig, _ ctxType, id string) error {
			r.record(id)
			return err
		}
	}
	stepFailsWith := func(err error) func(r *rig, ctx ctxType, id string) error {
		return func(r *rig, ctx ctxType, id string) error {
			return errOf(r.try(ctx, id, job.Retry{MaxAttempts: 3, Backoff: quickly}, func(ctxType, int) error { return err }))
		}
	}
	cases := map[string]struct {
		run   func(r *rig, ctx ctxType, id string) error
		calls int
		ends  error
	}{
		"wrapped":         {failsWith(fmt.Errorf("reading: %w", nilPathError)), 2, job.ErrDead},
		"nil StepError":   {failsWith((*job.StepError)(nil)), 2, job.ErrDead},
		"rejected":        {failsWith(stream.Reject(nilPathError)), 1, job.ErrDead},
		"joined":          {failsWith(errors.Join(nilPathError, stream.Reject(errBroken))), 1, job.ErrDead},
		"aborted":         {failsWith(job.Abort(textlessError{})), 1, stream.ErrJobCancelled},
		"step":            {stepFailsWith(nilPathError), 3, job.ErrDead},
		"step of no text": {stepFailsWith(textlessError{}), 3, job.ErrDead},
		"step rejected":   {stepFailsWith(stream.Reject(nilPathError)), 1, job.ErrDead},
		"step aborted":    {stepFailsWith(job.Abort(nilPathError)), 1, stream.ErrJobCancelled},
		"value": {func(r *rig, ctx ctxType, id string) error {
			return errOf(job.Try(ctx, id, job.Retry{}, func(ctxType) (unstorable, error) {
				r.record(id)
				return unstorable{}, nil
			}))
		}, 1, job.ErrDead},
	}
	withRig(t, job.Config{}, func(r *rig) {
		job.Kind[string]{Name: flow.Name, MaxAttempts: 2, Backoff: quickly}.Handle(r.q, func(ctx ctxType, j *textJob) error {
			return cases[j.Args].run(r, ctx, j.Args)
		})
		job.Kind[unstorable]{Name: square.Name}.Handle(r.q, func(ctxType, *job.Job[unstorable]) error { return nil })
		r.start()
		for id, c := range cases {
			kit.Says(r, r.enqueue(id).Wait(r.Context()), c.ends, "")
			kit.Eq(r, "calls of "+id, r.count(id), c.calls)
		}
		kit.Must(square.Enqueue(r.Context(), r.q, 2, stream.JobID("arguments")))(r)
		r.wantJob("arguments", stream.JobDead, 1, "do not decode")
	})
}

func TestKindHasItsOwnLimitsHoweverItsHandlerEnds(t *testing.T) {
	kit.Slow(t)
	for name, end := range map[string]func() error{
		"broken":   func() error { return errBroken },
		"panicked": func() error { panic("no") },
		"is a nil": func() error { return nilPathError },
		"no text":  func() error { return textlessError{} },
		"Goexit":   func() error { runtime.Goexit(); return nil },
	} {
		for _, limit := range []int{2, 25} {
			withRig(t, job.Config{}, func(r *rig) {
				kind := job.Kind[string]{Name: "flow", MaxAttempts: limit, Backoff: func(int) time.Duration { return time.Second }}
				kind.Handle(r.q, func(_ ctxType, j *textJob) error {
					if j.Attempt == 15 && !j.Snoozed {
						return stream.Snooze(0) // this keeps the count
					}
					r.record("")
					return end()
				})
				r.enqueue("a")
				r.start()
				kit.Advance(30 * time.Second)
				r.wantJob("a", stream.JobDead, limit, name)
				kit.Eq(r, "calls", len(r.events), limit)
				r.wantLog(1, "job has failed", "kind=flow", "id=a", name)
				r.wantLog(1, "job is dead", "kind=flow", "id=a", name)
			})
		}
	}
}

func TestOtherKindsKeepTheLimitOfTheQueue(t *testing.T) {
	withDaysRig(t, job.Config{Queue: stream.QueueConfig{MaxAttempts: 2}}, func(r *rig) {
		job.Kind[int]{Name: "patient", MaxAttempts: 25}.Handle(r.q, func(ctxType, *job.Job[int]) error { return nil })
		r.run(func(ctxType, *textJob) error { return errBroken })
		r.enqueue("a")
		kit.Must(job.Kind[int]{Name: "unknown"}.Enqueue(r.Context(), r.q, 1, stream.JobID("b")))(r)
		kit.Advance(2 * time.Minute)
		r.wantJob("a", stream.JobDead, 2, "broken")
		r.wantLog(1, "job is dead", "id=a", "attempt=2")
		kit.Advance(time.Hour)
		r.wantLog(1, "job is dead", "kind=unknown", "no handler")
	})
}

func TestLogOfFailuresIsBounded(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctxType, *textJob) error { return stream.Reject(errBroken) })
		for i := range 30 {
			r.enqueue(fmt.Sprint(i))
		}
		kit.Must(square.Enqueue(r.Context(), r.q, -1))(r)
		r.wantLog(10, "job is dead", "kind=flow")
		r.wantLog(1, "job is dead", "kind=square")

		kit.Advance(time.Minute)
		r.enqueue("later")
		r.wantLog(1, "job is dead", "id=later", "omitted=20")
	})
}

func TestLostFieldOfArgumentsIsLogged(t *testing.T) {
	type before struct {
		To, Copy string
		Urgent   bool
	}
	type after struct{ To string }
	withRig(t, job.Config{}, func(r *rig) {
		job.Kind[after]{Name: "mail"}.Handle(r.q, func(_ ctxType, j *job.Job[after]) error {
			r.record(j.Args.To)
			return nil
		})
		r.start()
		for _, args := range []before{{To: "ann"}, {To: "bob", Copy: "cem"}, {To: "dan", Copy: "eve"}} {
			kit.Check(r, kit.Must(job.Kind[before]{Name: "mail"}.Enqueue(r.Context(), r.q, args))(r).Wait(r.Context()))
		}
		r.wantEvents("ann bob dan")
		r.wantLog(1, "stored field", "kind=mail", "Copy")
		r.wantLog(1, "stored field")
	})
}

func TestDeathThatNoHandlerSeesIsLogged(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a", stream.Header{Key: stream.HeaderDue, Value: []byte("soon")})
		r.wantLog(1, "is dead", "id=a", "soon")
	})
}

// The queue does not log a death that the worker has logged.
func TestDeathIsLoggedOnce(t *testing.T) {
	for _, deadLetter := range []string{"", "dead"} {
		withRig(t, job.Config{Queue: stream.QueueConfig{MaxAttempts: 1, MaxRunTime: time.Second}}, func(r *rig) {
			if deadLetter != "" {
				kit.Must(r.client.Admin().EnsureTopic(r.Context(), deadLetter, stream.TopicConfig{}))(r)
				kit.Check(r, r.q.Close(r.Context()))
				r.config.Queue.DeadLetter = deadLetter
				r.open()
			}
			r.run(func(ctx ctxType, j *textJob) error {
				switch j.ID {
				case "rejected":
					return stream.Reject(errBroken)
				case "panicked":
					panic(errBroken)
				case "exited":
					runtime.Goexit()
				case "interrupted":
					<-ctx.Done()
					return ctx.Err()
				case "overran":
					time.Sleep(time.Minute)
				}
				return errBroken
			})
			ids := []string{"rejected", "failed", "panicked", "exited", "interrupted", "overran"}
			for _, id := range ids {
				r.enqueue(id)
			}
			kit.Advance(2 * time.Minute)
			for _, id := range ids {
				r.wantLog(1, "is dead", "id="+id)
			}
		})
	}
}
