package job_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the heap is small, and the scenarios on a cluster allocate much
	os.Exit(backendtest.Main{M: m}.Run())
}

const day = 24 * time.Hour

type (
	ctxType = context.Context
	textJob = job.Job[string]
)

var (
	flow   = job.Kind[string]{Name: "flow"}
	square = job.Kind[int]{Name: "square"}

	// squareAfterFlow can replace or repeat a job of flow, and does not run its handler.
	squareAfterFlow = job.Kind[int]{Name: "square", FormerNames: []string{"flow"}}

	errBroken = errors.New("broken")
)

// rig is a queue "jobs" in virtual time. Its backoff is a minute.
type rig struct {
	*testing.T
	eng     *stream.Engine       // nil if the keeper is elected
	cluster *backendtest.Cluster // nil unless it is
	client  stream.Client        // the engine, or a worker
	config  job.Config
	q       *job.Queue
	stop    func()

	mu     sync.Mutex
	events []string
	log    strings.Builder // of the queue and of its keeper
}

// Write is for the loggers.
func (r *rig) Write(line []byte) (int, error) {
	r.mu.Lock()
	r.log.Write(line)
	r.mu.Unlock()
	return r.Output().Write(line)
}

// wantLog checks the number of lines that have all the texts.
func (r *rig) wantLog(want int, texts ...string) {
	r.Helper()
	kit.Advance(time.Second)
	r.mu.Lock()
	defer r.mu.Unlock()
	got := 0
	for line := range strings.Lines(r.log.String()) {
		if !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) }) {
			got++
		}
	}
	kit.Eq(r, fmt.Sprintf("lines with %q", texts), got, want)
}

// withRig runs fn on each backend.
func withRig(t *testing.T, config job.Config, fn func(r *rig)) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) { runRig(t, kind, stream.Options{}, config, fn) })
}

// withDaysRig is withRig for a scenario that the other backends would spend long on, with calls or days of heartbeats.
func withDaysRig(t *testing.T, config job.Config, fn func(r *rig)) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		if kind != backendtest.Engine {
			kit.LongOnly(t, "takes long on this backend")
		}
		runRig(t, kind, stream.Options{}, config, fn)
	})
}

// withDiskRig is withRig for a scenario that makes the disk of an engine fail.
func withDiskRig(t *testing.T, config job.Config, fn func(r *rig)) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		if kind.IsElected() {
			t.Skip("it breaks or fills the files of an engine")
		}
		runRig(t, kind, stream.Options{}, config, fn)
	})
}

func runRig(t *testing.T, kind backendtest.Kind, options stream.Options, config job.Config, fn func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		config.Name = "jobs"
		config.Queue.Backoff = func(int) time.Duration { return time.Minute }
		r := &rig{T: t, config: config}
		r.config.Logger = slog.New(slog.NewTextHandler(r, nil))
		r.connect(kind, options)
		r.open()
		fn(r)
	})
}

func (r *rig) connect(kind backendtest.Kind, options stream.Options) {
	options.Logger = r.config.Logger
	if kind.IsElected() {
		r.cluster = backendtest.NewCluster(r.T, kind, &options)
		r.client = r.cluster.Start()
		return
	}
	server := streamtest.Kafka(r.T, streamtest.WithOptions(options))
	r.eng = server.Engine
	r.client = server.Engine
	if kind == backendtest.Worker {
		o := &cluster.Options{Dial: server.Dial, FullQueues: true, Logger: r.config.Logger}
		r.client = kit.Must(cluster.Connect(r.Context(), []string{"runnel:9092"}, o))(r)
		r.Cleanup(func() { kit.Check(r, r.client.Close()) })
	}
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

func (r *rig) start() { r.startQueue(r.q) }

func (r *rig) startQueue(q *job.Queue) {
	if r.cluster != nil {
		synctest.Wait() // the keeper copies the jobs that have been enqueued
	}
	r.stop = streamtest.Go(r, q.Run)
}

// powerCut hits the process that runs the queue, and leaves the queue without handlers.
func (r *rig) powerCut() {
	switch {
	case r.cluster != nil:
		r.cluster.KillKeeper()
		r.cluster.Start()
	case r.client == r.eng:
		r.eng = streamtest.PowerCut(r, r.eng)
		r.client = r.eng
	default:
		r.eng = streamtest.PowerCut(r, r.eng)
	}
	if r.stop != nil {
		r.stop()
	}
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
	kit.Advance(time.Second)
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

func (r *rig) runNow(f stream.JobFilter, want int) {
	r.Helper()
	kit.Eq(r, "jobs made ready", kit.Must(r.q.Jobs().RunNow(r.Context(), f))(r), want)
}

// retryAll is what the button of that name does.
func (r *rig) retryAll(want int) {
	r.Helper()
	r.runNow(stream.JobFilter{States: []stream.JobState{stream.JobDead}}, want)
}

// deploy stops the queue in order, and opens it again without handlers.
func (r *rig) deploy() {
	r.stop()
	kit.Check(r, r.q.Close(r.Context()))
	r.open()
}

// try records its name at each call, and has the results of fn. calls counts from 1.
func (r *rig) try(ctx ctxType, name string, retry job.Retry, fn func(ctx ctxType, calls int) error) (string, error) {
	return job.Try(ctx, name, retry, func(ctx ctxType) (string, error) {
		r.record(name)
		return name, fn(ctx, r.count(name))
	})
}

func (r *rig) count(event string) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, other := range r.events {
		if other == event {
			n++
		}
	}
	return n
}

// failFirst returns a step that fails that many times.
func failFirst(failures int) func(ctxType, int) error {
	return func(_ ctxType, calls int) error {
		if calls <= failures {
			return errBroken
		}
		return nil
	}
}

// step records its name when it runs, and has that as its value.
func (r *rig) step(ctx ctxType, name string) (string, error) {
	return job.Try(ctx, name, job.Retry{}, func(ctxType) (string, error) {
		r.record(name)
		return name, nil
	})
}

// sized returns small for a worker in the plain form, and otherwise full.
func sized[T any](r *rig, small, full T) T {
	if r.client == r.eng {
		return full
	}
	return kit.Size(small, full)
}

func errOf[T any](_ T, err error) error { return err }

// wantDistinctEvents lets a minute pass, and checks how many events there are, and how many different ones.
func (r *rig) wantDistinctEvents(all, distinct int) {
	r.Helper()
	kit.Advance(time.Minute)
	r.mu.Lock()
	defer r.mu.Unlock()
	kit.Eq(r, "events", len(r.events), all)
	kit.Eq(r, "distinct events", len(slices.Compact(slices.Sorted(slices.Values(r.events)))), distinct)
}
