package keeper

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// countingKeeper is a transport that counts the calls of workflows.
type countingKeeper struct {
	server *Server
	calls  atomic.Int64
	// alter, unless nil, may change the results of a call that has been served, or lose its reply with an error.
	alter func(served call) error
}

func (k *countingKeeper) Call(ctx context.Context, request []byte) ([]byte, error) {
	kind, _ := binary.Varint(request)
	if int(kind) != kindOf((*watchCall)(nil)) {
		k.calls.Add(1)
	}
	reply, err := k.server.Serve(ctx, Peer{}, request)
	_, served, _ := decodeRequest(request)
	if k.alter == nil || err != nil || decodeReply(reply, served) != nil {
		return reply, err
	}
	if err := k.alter(served); err != nil {
		return nil, err
	}
	return encodeReply(served, nil), nil
}

// remoteQueues is an engine whose queues are workers of a countingKeeper.
type remoteQueues struct {
	stream.Client
	keeper *Client
}

func (c remoteQueues) NewQueue(ctx context.Context, config stream.QueueConfig) (stream.Queue, error) {
	return c.keeper.NewWorker(ctx, config, backend.OpeningOf(ctx))
}

var (
	flow = job.Kind[int]{Name: "flow"}
	leaf = job.Kind[int]{Name: "leaf"}
)

// withWorkflow runs a handler for one job "a" on a worker. The other calls of the queue go to the engine.
func withWorkflow(t *testing.T, handler func(context.Context, *job.Queue) error, fn func(*testing.T, *countingKeeper, *job.Queue)) {
	synctest.Test(t, func(t *testing.T) {
		eng := kit.Must(stream.OpenMemory(nil))(t)
		t.Cleanup(func() { kit.Check(t, eng.Close()) })
		k := &countingKeeper{server: NewServer(eng)}
		t.Cleanup(k.server.Close)
		client := remoteQueues{eng, NewClient(k, slog.New(slog.DiscardHandler), time.Minute)}
		q := kit.Must(job.Open(t.Context(), client, job.Config{Name: "q"}))(t)
		t.Cleanup(func() { kit.Check(t, q.Close(context.Background())) })
		flow.Handle(q, func(ctx context.Context, _ *job.Job[int]) error { return handler(ctx, q) })
		kit.Must(flow.Enqueue(t.Context(), q, 0, stream.JobID("a")))(t)
		fn(t, k, q)
	})
}

func runToEnd(t *testing.T, q *job.Queue) {
	go q.Run(t.Context())
	kit.Must(job.ResultOf[struct{}](t.Context(), q, "a"))(t)
}

func loop(ctx context.Context, _ *job.Queue) error {
	for i := range 100 {
		_, err := job.Try(ctx, fmt.Sprint(i), job.Retry{}, func(context.Context) (int, error) { return i, nil })
		if err := cmp.Or(err, job.Sleep(ctx, fmt.Sprint(i), time.Second)); err != nil {
			return err
		}
	}
	return nil
}

func TestCallsOfALoopFollowItsRounds(t *testing.T) {
	withWorkflow(t, loop, func(t *testing.T, k *countingKeeper, q *job.Queue) {
		runToEnd(t, q)
		t.Logf("%d calls", k.calls.Load())
		kit.Eq(t, "at most 600 calls", k.calls.Load() <= 600, true)
	})
}

// The signals together exceed one reply.
func TestReplayReadsItsSignalsInBatches(t *testing.T) {
	const signals = 60
	valueOf := func(i int) string { return strings.Repeat(fmt.Sprintf("%02d", i), 15_000) }
	handler := func(ctx context.Context, _ *job.Queue) error {
		for i := range signals {
			value, err := job.Await[string](ctx, fmt.Sprint(i), 0)
			if err != nil {
				return err
			}
			if value != valueOf(i) {
				return stream.Reject(fmt.Errorf("signal %d is %.10q", i, value))
			}
		}
		return nil
	}
	withWorkflow(t, handler, func(t *testing.T, k *countingKeeper, q *job.Queue) {
		go q.Run(t.Context())
		for i := range signals {
			kit.Advance(100 * time.Millisecond)
			kit.Check(t, job.Signal(t.Context(), q, "a", fmt.Sprint(i), valueOf(i)))
		}
		kit.Must(job.ResultOf[struct{}](t.Context(), q, "a"))(t)
		t.Logf("%d calls", k.calls.Load())
		kit.Eq(t, "at most 12 calls for each signal", k.calls.Load() <= 12*signals, true)
	})
}

func TestChildrenAreReadInBatches(t *testing.T) {
	var keeper *countingKeeper
	var calls int64
	parent := func(ctx context.Context, q *job.Queue) error {
		before := keeper.calls.Load()
		_, err := job.All[struct{}](ctx, "all", slices.Repeat([]stream.Record{kit.Must(leaf.Record(q, 0))(t)}, 1000)...)
		calls += keeper.calls.Load() - before
		return err
	}
	withWorkflow(t, parent, func(t *testing.T, k *countingKeeper, q *job.Queue) {
		keeper = k
		leaf.Handle(q, func(context.Context, *job.Job[int]) error { return nil })
		runToEnd(t, q)
		t.Logf("%d calls", calls)
		kit.Eq(t, "at most 20 calls", calls <= 20, true)
	})
}

func TestNotesThatExceedOneReply(t *testing.T) {
	var runs atomic.Int64
	handler := func(ctx context.Context, _ *job.Queue) error {
		for i := range 5 {
			if _, err := job.Try(ctx, fmt.Sprint(i), job.Retry{}, func(context.Context) (string, error) {
				runs.Add(1)
				return strings.Repeat("x", 600<<10), nil
			}); err != nil {
				return err
			}
		}
		return job.Sleep(ctx, "rest", time.Second)
	}
	withWorkflow(t, handler, func(t *testing.T, _ *countingKeeper, q *job.Queue) {
		runToEnd(t, q)
		kit.Eq(t, "calls of steps", runs.Load(), 5)
	})
}

var counter = job.Kind[int]{Name: "counter"}

// withCounter runs a job "a" that continues with 1 and then succeeds. It returns the arguments of its attempts, and the errors of Continue.
func withCounter(t *testing.T, fn func(t *testing.T, k *countingKeeper, q *job.Queue, seen func() string)) {
	withWorkflow(t, nil, func(t *testing.T, k *countingKeeper, q *job.Queue) {
		var mu sync.Mutex
		var events []string
		counter.Handle(q, func(ctx context.Context, j *job.Job[int]) (err error) {
			if j.Args == 0 {
				err = j.Continue(ctx, 1)
			}
			mu.Lock()
			defer mu.Unlock()
			events = append(events, fmt.Sprintf("%d#%d:%v", j.Args, j.Attempt, err == nil))
			return err
		})
		kit.Must(q.Jobs().Cancel(t.Context(), stream.JobFilter{ID: "a"}))(t)
		kit.Must(counter.Enqueue(t.Context(), q, 0, stream.JobID("a")))(t)
		fn(t, k, q, func() string {
			mu.Lock()
			defer mu.Unlock()
			return strings.Join(slices.Compact(slices.Clone(events)), " ")
		})
	})
}

func TestContinueWhoseReplyIsLostHasHappenedOnce(t *testing.T) {
	withCounter(t, func(t *testing.T, k *countingKeeper, q *job.Queue, seen func() string) {
		k.alter = func(served call) error {
			if _, isContinue := served.(*continueCall); isContinue {
				return kafka.OutcomeUnknown(ErrAway)
			}
			return nil
		}
		go q.Run(t.Context())
		kit.Advance(time.Minute)
		kit.Eq(t, "attempts", seen(), "0#1:true 1#1:true")
	})
}
