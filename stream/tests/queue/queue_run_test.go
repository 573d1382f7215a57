package queue_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// By default a record has ten attempts, with a delay that triples from a second up to an hour.
func TestQueueDefaultBackoff(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		var at []time.Time
		stop := r.run(r.queue(stream.QueueConfig{}), func(_ context.Context, d *stream.Delivery) error {
			at = append(at, time.Now())
			return fmt.Errorf("failure %d", d.Attempt)
		})
		time.Sleep(5 * time.Hour)
		kit.Is(r.t, stop(), context.Canceled)
		r.dead("0#10 failure 10")
		for i, want := 1, time.Second; i < len(at); i, want = i+1, min(3*want, time.Hour) {
			if d := at[i].Sub(at[i-1]); d < want*8/10 || d > want*12/10 {
				t.Errorf("delay %d is %v, want about %v", i, d, want)
			}
		}
	})
}

// However a handler fails, its worker goes on and the record keeps the reason.
func TestQueueHandlerFailures(t *testing.T) {
	withQueueRig(t, 8, func(t *testing.T, r *queueRig) {
		var logged bytes.Buffer
		r.o.Logger = slog.New(slog.NewTextHandler(&logged, nil))
		r.restart()
		q := r.queue(stream.QueueConfig{
			MaxAttempts: 2, MaxRunTime: time.Minute, Backoff: func(int) time.Duration { panic("backoff") },
		})
		stop := r.run(q, func(ctx context.Context, d *stream.Delivery) error {
			switch d.Offset {
			case 0:
				panic("boom")
			case 1:
				runtime.Goexit()
			case 2:
				return fmt.Errorf("wrapped: %w", stream.Reject(errors.New("bad")))
			case 3:
				return (*fs.PathError)(nil)
			case 4:
				<-ctx.Done()
				return ctx.Err()
			case 5:
				time.Sleep(59 * time.Second) // longer than Lease
			case 6:
				return stream.Reject((*fs.PathError)(nil))
			case 7:
				return fmt.Errorf("%w, %w", (*fs.PathError)(nil), stream.Reject(nil))
			}
			return nil
		})
		time.Sleep(time.Hour)
		kit.Is(r.t, stop(), context.Canceled)
		r.dead("0#2 the handler panicked: boom", "1#2 the handler called runtime.Goexit", "2#1 wrapped: bad",
			"3#2 the handler panicked: runtime error: invalid memory address or nil pointer dereference",
			"4#2 the handler took longer than MaxRunTime, 1m0s: context deadline exceeded",
			"6#1 the error is a nil *fs.PathError, which is not a nil error", "7#1 <nil>, rejected")
		r.counts(0, 0, 0, 7)
		kit.Contains(t, logged.String(), "boom", "queue_run_test.go")
	})
}

// Neither a slow job nor one that fails without a limit or a delay holds up the others.
func TestQueueBadJobsHoldUpNoOthers(t *testing.T) {
	withQueueRig(t, 32, func(t *testing.T, r *queueRig) {
		var quick atomic.Int64
		q := r.queue(stream.QueueConfig{Workers: 2, MaxAttempts: -1, Backoff: func(int) time.Duration { return 0 }})
		defer r.run(q, func(_ context.Context, d *stream.Delivery) error {
			switch {
			case d.Offset == 0:
				time.Sleep(time.Second)
			case d.Offset > 1:
				quick.Add(1)
			case d.Attempt < 40:
				return errors.New("again")
			case quick.Load() < 30:
				t.Errorf("only %d other jobs ran", quick.Load())
			}
			return nil
		})()
		r.counts(0, 1, 0, 0)
	})
}

// A stopping Run takes nothing new, accepts what finishes in time, and returns the rest with its attempt.
func TestQueueDrains(t *testing.T) {
	for _, how := range []string{"context", "queue", "engine"} {
		withQueueRig(t, 4, func(t *testing.T, r *queueRig) {
			q, p := r.queue(stream.QueueConfig{Workers: 3, DrainTimeout: 10 * time.Second}), r.producer()
			began, stuck := time.Now(), make(chan struct{})
			defer close(stuck)
			stop := r.run(q, func(ctx context.Context, d *stream.Delivery) (err error) {
				switch d.Offset {
				case 0:
					time.Sleep(9 * time.Second)
					_, err = p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Value: []byte("next")})
				case 1:
					<-ctx.Done()
				case 2:
					<-stuck
				}
				return err
			})
			want := stream.ErrClosed
			switch how {
			case "context":
				want = context.Canceled
			case "queue":
				r.ok(q.Close(r.ctx))
			case "engine":
				r.ok(r.close())
			}
			kit.Is(r.t, stop(), want)
			kit.Eq(t, how, time.Since(began), 10100*time.Millisecond)
			r.powerCut()
			r.receive(r.queue(stream.QueueConfig{}), 0, "1#1 2#1 3#1 next#1")
		})
	}
}

// One worker needs one sync for each job, the last accept is stored unasked, and an idle queue writes nothing.
func TestQueueSyncsOncePerJob(t *testing.T) {
	withEngineRig(t, aboutFiles, 50, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		before := r.metrics().Syncs
		defer r.run(q, func(context.Context, *stream.Delivery) error { return nil })()
		time.Sleep(10 * time.Millisecond)
		ops := r.sim.Ops()
		time.Sleep(10 * time.Minute)
		kit.Eq(t, "syncs", r.metrics().Syncs-before, 51)
		kit.Eq(t, "disk operations", r.sim.Ops(), ops)
		r.powerCut()
		r.counts(0, 0, 0, 0)
	})
}

// A record that does not decode is dead at once.
func TestQueueTypedHandler(t *testing.T) {
	withQueueRig(t, 3, func(t *testing.T, r *queueRig) {
		r.send(r.producer(), stream.Record{Value: []byte("{")})
		sum, codec := 0, stream.JSONCodec[int]()
		stop := r.run(r.queue(stream.QueueConfig{}), stream.TypedHandler(codec, codec,
			func(_ context.Context, _ *stream.Delivery, job stream.TypedRecord[int, int]) error {
				sum += job.Value
				return nil
			}))
		kit.Is(r.t, stop(), context.Canceled)
		kit.Eq(t, "sum", sum, 3)
		r.counts(0, 0, 0, 1)
		for d := range r.jobsOf("q").List(r.ctx, deadJobs) {
			kit.Contains(t, d.LastError, "value", "json: invalid syntax")
		}
	})
}

// jobTracer notes the calls of a HandlerInterceptor.
type jobTracer struct {
	sync.Mutex
	calls []string
}

func (j *jobTracer) note(args ...any) {
	j.Lock()
	defer j.Unlock()
	j.calls = append(j.calls, fmt.Sprint(args...))
}

func (j *jobTracer) OnConsume(rs []stream.Record) {
	rs[0].Value = []byte("seen")
	panic("in the interceptor")
}

func (j *jobTracer) OnCommit(o stream.Offsets) { j.note("commit ", o[rig.Jobs0].Offset) }

func (j *jobTracer) OnHandle(ctx context.Context, d *stream.Delivery) (context.Context, func(error)) {
	return context.WithValue(ctx, j, d.Attempt), func(err error) { j.note("end ", err) }
}

// Interceptors see each attempt, give the handler its context, and learn of its result and of the accept.
func TestQueueInterceptors(t *testing.T) {
	withQueueRig(t, 2, func(t *testing.T, r *queueRig) {
		j := new(jobTracer)
		q := r.queue(stream.QueueConfig{Interceptors: []stream.ConsumerInterceptor{j}})
		r.ok(q.Accept(r.ctx, r.receive(q, 1, "seen#1")...))
		stop := r.run(q, func(ctx context.Context, d *stream.Delivery) error {
			j.note(string(d.Value), ctx.Value(j))
			if d.Attempt == 1 {
				panic("boom")
			}
			return nil
		})
		time.Sleep(time.Minute)
		kit.Is(r.t, stop(), context.Canceled)
		kit.Eq(t, "calls", j.calls,
			[]string{"commit 1", "seen1", "end the handler panicked: boom", "seen2", "end <nil>", "commit 2"})
	})
}

// blockedCommits is an interceptor whose OnCommit waits until the channel is closed.
type blockedCommits chan struct{}

func (blockedCommits) OnConsume([]stream.Record) {}
func (c blockedCommits) OnCommit(stream.Offsets) { <-c }

// A slow OnCommit slows the workers down. It does not pile up a goroutine for each record.
func TestQueueWaitsForSlowInterceptor(t *testing.T) {
	withQueueRig(t, 20, func(t *testing.T, r *queueRig) {
		blocked := make(blockedCommits)
		q := r.queue(stream.QueueConfig{Interceptors: []stream.ConsumerInterceptor{blocked}})
		defer r.run(q, func(context.Context, *stream.Delivery) error { return nil })()
		time.Sleep(time.Second)
		if n := r.metrics().Accepted; n > 3 {
			t.Errorf("%d calls of OnCommit are waiting", n)
		}
		close(blocked)
		time.Sleep(time.Second)
		r.counts(0, 0, 0, 0)
	})
}

// A lease ends even if Backoff ends its goroutine, as testing.T.Fatal does.
func TestQueueOutlastsGoexitInBackoff(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxAttempts: 2, MaxRunTime: time.Second, Backoff: func(int) time.Duration {
			runtime.Goexit()
			return 0
		}})
		defer r.run(q, func(context.Context, *stream.Delivery) error { return errors.New("failed") })()
		time.Sleep(time.Minute)
		r.counts(0, 0, 0, 1)
	})
}
