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
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// countingKeeper is a transport that counts the calls of workflows, and can be a keeper of release 4.
type countingKeeper struct {
	server  *Server
	isOlder atomic.Bool
	calls   atomic.Int64
	// alter, unless nil, may change the results of a call that has been served, or lose its reply with an error.
	alter func(served call) error
}

func (k *countingKeeper) Call(ctx context.Context, request []byte) ([]byte, error) {
	kind, _ := binary.Varint(request)
	if int(kind) != kindOf((*watchCall)(nil)) {
		k.calls.Add(1)
	}
	if k.isOlder.Load() && int(kind) > kindOf((*offsetsCall)(nil)) {
		return encodeRefusal(kafka.ErrUnsupported), nil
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

// All that release 4 has works on its keeper. Undo and Receive wait for a newer one, and use no attempt meanwhile.
func TestWorkflowOnAnOlderKeeper(t *testing.T) {
	var steps atomic.Int64
	handler := func(ctx context.Context, q *job.Queue) error {
		_, stepErr := job.Try(ctx, "step", job.Retry{}, func(context.Context) (int64, error) {
			if steps.Add(1) == 1 {
				return 0, kafka.ErrStorage
			}
			return 0, nil
		})
		child := kit.Must(leaf.Record(q, 0))(t)
		_, allErr := job.All[struct{}](ctx, "all", child, child)
		_, signalErr := job.Await[int](ctx, "go", 0)
		undoErr := job.Undo(ctx, "undo", child)
		_, messageErr := job.Receive[int](ctx, "message", "box", 0)
		return cmp.Or(stepErr, allErr, signalErr, undoErr, messageErr)
	}
	withWorkflow(t, handler, func(t *testing.T, k *countingKeeper, q *job.Queue) {
		var leaves atomic.Int64
		leaf.Handle(q, func(context.Context, *job.Job[int]) error {
			leaves.Add(1)
			return nil
		})
		k.isOlder.Store(true)
		kit.Check(t, cmp.Or(job.Signal(t.Context(), q, "a", "go", 1), job.Send(t.Context(), q, "a", "box", "", 1)))
		go q.Run(t.Context())
		kit.Advance(time.Hour + 15*time.Second)
		kit.Contains(t, kit.Must(q.Jobs().Get(t.Context(), "a"))(t).LastError, `undo "undo"`, "older Runnel")

		older := NewClient(k, slog.New(slog.DiscardHandler), time.Minute)
		_, err := older.ChangeJobs(t.Context(), "q", backend.Cancel, stream.JobFilter{IDPrefix: "other"}, time.Time{})
		kit.Is(t, err, kafka.ErrUnsupported)
		kit.Is(t, kit.Must(older.OpenIntake(t.Context(), "q", "q"))(t).CheckDeadlines(t.Context()), kafka.ErrUnsupported)
		value, _, err := older.JobNote(t.Context(), "q", "a", "step:step")
		kit.Eq(t, "one note", fmt.Sprint(string(value), err), "0<nil>")

		k.isOlder.Store(false)
		kit.Must(job.ResultOf[struct{}](t.Context(), q, "a"))(t)
		kit.Eq(t, "calls of the step, and children", []int64{steps.Load(), leaves.Load()}, []int64{2, 2})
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
		kit.Must(counter.Enqueue(t.Context(), q, 0, stream.JobID("a"), stream.Replace(0)))(t)
		fn(t, k, q, func() string {
			mu.Lock()
			defer mu.Unlock()
			return strings.Join(slices.Compact(slices.Clone(events)), " ")
		})
	})
}

func TestContinueWaitsForANewerKeeper(t *testing.T) {
	withCounter(t, func(t *testing.T, k *countingKeeper, q *job.Queue, seen func() string) {
		k.isOlder.Store(true)
		go q.Run(t.Context())
		kit.Advance(time.Hour + 15*time.Second)
		kit.Contains(t, kit.Must(q.Jobs().Get(t.Context(), "a"))(t).LastError, "continue", "older Runnel")
		k.isOlder.Store(false)
		kit.Advance(time.Minute)
		kit.Eq(t, "attempts", seen(), "0#1:false 0#1:true 1#1:true")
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

// A keeper of release 5 counts the rounds of a job as notes, and delivers its first arguments. A large take has no room for the count.
func TestLaterRoundWaitsUnderAnOlderKeeper(t *testing.T) {
	for _, isLargeTake := range []bool{false, true} {
		withCounter(t, func(t *testing.T, k *countingKeeper, q *job.Queue, seen func() string) {
			var isOlder atomic.Bool
			k.alter = func(served call) error {
				switch served := served.(type) {
				case *continueCall:
					isOlder.Store(true)
				case *recallCall:
					if isOlder.Load() {
						served.memory.Count += jobtable.RoundUnit
					}
				case *takeWithMemoryCall:
					for i := 0; i < len(served.jobs) && isOlder.Load(); i++ {
						taken := &served.jobs[i]
						taken.record.Value = []byte("0")
						taken.memory.Count += jobtable.RoundUnit
						if isLargeTake {
							taken.memory = nil
						}
					}
				}
				return nil
			}
			go q.Run(t.Context())
			kit.Advance(time.Hour + 15*time.Second)
			kit.Contains(t, kit.Must(q.Jobs().Get(t.Context(), "a"))(t).LastError, "has continued", "older Runnel")
			isOlder.Store(false)
			kit.Advance(time.Minute)
			kit.Eq(t, "attempts", seen(), "0#1:true 1#1:true")
		})
	}
}

// An older keeper would drop a message that has to start a job, so it does not get one.
func TestSendOrStartUnderAnOlderKeeper(t *testing.T) {
	withWorkflow(t, loop, func(t *testing.T, k *countingKeeper, _ *job.Queue) {
		start := &jobtable.StartRecord{Topic: "q", Partition: -1, Headers: []stream.Header{stream.JobID("b")}}
		letter := mail.Letter{ID: "b", Box: "box", Start: start}
		client := NewClient(k, slog.New(slog.DiscardHandler), time.Minute)
		k.isOlder.Store(true)
		kit.Says(t, client.SendMessage(t.Context(), "q", letter), kafka.ErrUnsupported, "older Runnel")
		k.isOlder.Store(false)
		kit.Check(t, client.SendMessage(t.Context(), "q", letter))
	})
}
