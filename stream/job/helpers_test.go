package job_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const day = 24 * time.Hour

type (
	ctxType = context.Context
	textJob = job.Job[string]
)

var (
	flow   = job.Kind[string]{Name: "flow"}
	square = job.Kind[int]{Name: "square"}

	errBroken = errors.New("broken")
)

// rig is a queue "jobs" in virtual time. Its backoff is a minute.
type rig struct {
	*testing.T
	eng    *stream.Engine
	client stream.Client // the engine, or a worker of it
	config job.Config
	q      *job.Queue
	stop   func()

	mu     sync.Mutex
	events []string
}

// withRig runs fn on an engine, and as a worker in another process.
func withRig(t *testing.T, config job.Config, fn func(r *rig), opts ...streamtest.Option) {
	t.Run("engine", func(t *testing.T) { runRig(t, false, config, fn, opts) })
	t.Run("worker", func(t *testing.T) { runRig(t, true, config, fn, opts) })
}

func runRig(t *testing.T, isWorker bool, config job.Config, fn func(r *rig), opts []streamtest.Option) {
	synctest.Test(t, func(t *testing.T) {
		server := streamtest.Kafka(t, opts...)
		config.Name = "jobs"
		config.Queue.Backoff = func(int) time.Duration { return time.Minute }
		config.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
		r := &rig{T: t, eng: server.Engine, client: server.Engine, config: config}
		if isWorker {
			o := &cluster.Options{Dial: server.Dial, FullQueues: true, Logger: config.Logger}
			r.client = kit.Must(cluster.Connect(t.Context(), []string{"runnel:9092"}, o))(t)
			t.Cleanup(func() { kit.Check(t, r.client.Close()) })
		}
		r.open()
		fn(r)
	})
}

func (r *rig) open() { r.q = kit.Must(job.Open(r.Context(), r.client, r.config))(r) }

// run handles the kind flow with fn, and the kind square.
func (r *rig) run(fn func(ctxType, *textJob) error) {
	flow.Handle(r.q, fn)
	square.Handle(r.q, func(ctx ctxType, j *job.Job[int]) error {
		if j.Args < 0 {
			return stream.Reject(errBroken)
		}
		return j.Finish(ctx, j.Args*j.Args)
	})
	r.start()
}

func (r *rig) start() { r.stop = streamtest.Go(r, r.q.Run) }

// powerCut leaves a queue without handlers.
func (r *rig) powerCut() {
	isEmbedded := r.client == r.eng
	r.eng = streamtest.PowerCut(r, r.eng)
	if isEmbedded {
		r.client = r.eng
	}
	r.stop()
	r.open()
}

// enqueue gives the job its arguments as its id.
func (r *rig) enqueue(id string, headers ...stream.Header) job.Ticket {
	return kit.Must(flow.Enqueue(r.Context(), r.q, id, append(headers, stream.JobID(id))...))(r)
}

func (r *rig) squareOf(n int, headers ...stream.Header) stream.Record {
	return kit.Must(square.Record(r.q, n, headers...))(r)
}

// get lets a second pass first.
func (r *rig) get(id string) stream.Job {
	pass(time.Second)
	return kit.Must(r.q.Jobs().Get(r.Context(), id))(r)
}

func (r *rig) wantJob(id string, state stream.JobState, attempts int, lastError string) {
	r.Helper()
	if j := r.get(id); j.State != state || j.Attempts != attempts || !strings.Contains(j.LastError, lastError) {
		r.Fatalf("job %s is %v after %d attempts with %q; want %v, %d, %q", id, j.State, j.Attempts, j.LastError, state, attempts,
			lastError)
	}
}

func (r *rig) wantResult(id, want string) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), 5*day)
	defer cancel()
	kit.Eq(r, "result of "+id, kit.Must(job.ResultOf[string](ctx, r.q, id))(r), want)
}

func (r *rig) record(event string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, event)
}

func (r *rig) wantEvents(want string) {
	r.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	kit.Eq(r, "events", strings.Join(r.events, " "), want)
}

// step records its name when it runs, and has that as its value.
func (r *rig) step(ctx ctxType, name string) (string, error) {
	return job.Step(ctx, name, func(ctxType) (string, error) {
		r.record(name)
		return name, nil
	})
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func is(t testing.TB, err, want error, text string) {
	t.Helper()
	if !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want %v with %q", err, want, text)
	}
}

func errOf[T any](_ T, err error) error { return err }
