//go:build linux

package drivers

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	typed "github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
)

// onEachBackend runs a test on an engine, on a server, and with an elected keeper. It sets the world's client.
func onEachBackend(t *testing.T, test func(w *world)) {
	t.Run("engine", func(t *testing.T) {
		onSQLite(t, func(w *world) {
			w.client = w.eng
			test(w)
		})
	})
	onCluster := func(name string, options cluster.Options) {
		t.Run(name, func(t *testing.T) {
			onSQLite(t, func(w *world) {
				w.connect(options)
				defer w.stop()
				test(w)
			})
		})
	}
	onCluster("server", cluster.Options{})
	options := cluster.Options{FullQueues: true, CacheDir: t.TempDir()}
	elected.Tuning{Slowdown: 10}.Apply(&options)
	onCluster("elected", options)
}

var credit = typed.Kind[int]{Name: "credit"}

// runCredits runs a queue on the world's topic until the test ends, or stop is called.
func (w *world) runCredits(name string, handler func(context.Context, *typed.Job[int]) error) (q *typed.Queue, stop func()) {
	config := typed.Config{Name: name, Logger: discard, Queue: stream.QueueConfig{Topics: []string{topic}}}
	q = kit.Must(typed.Open(w.t.Context(), w.client, config))(w.t)
	credit.Handle(q, handler)
	var running sync.WaitGroup
	running.Go(func() { _ = q.Run(context.Background()) })
	return q, func() {
		kit.Check(w.t, q.Close(context.Background()))
		running.Wait()
	}
}

// change inserts a value into the table changes, if once says that it is the first time.
func (w *world) change(value string, once func(tx *sql.Tx) (bool, error)) error {
	tx, err := w.db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if first, err := once(tx); err != nil || !first {
		return err
	}
	if _, err := tx.Exec("INSERT INTO changes VALUES ($1)", value); err != nil {
		return err
	}
	return tx.Commit()
}

func (w *world) changeOnce(ctx context.Context, box *outbox.Outbox, d *stream.Delivery, value string) error {
	return w.change(value, func(tx *sql.Tx) (bool, error) { return box.Once(ctx, tx, d) })
}

func (w *world) changeByStatement(d *stream.Delivery, value string) error {
	return w.change(value, func(tx *sql.Tx) (bool, error) {
		query, args, err := w.box().OnceStatement(d)
		if err != nil {
			return false, err
		}
		result, err := tx.Exec(query, args...)
		if err != nil {
			return false, err
		}
		rows, err := result.RowsAffected()
		return rows == 1, err
	})
}

func (w *world) onceRows() (n int) {
	kit.Check(w.t, w.db.QueryRow("SELECT count(*) FROM runnel_outbox_once").Scan(&n))
	return n
}

// Each queue, round and step makes its change, and makes it once, although each step fails after its first commit.
func TestOnceHasTheScopeOfItsQueueRoundAndStep(t *testing.T) {
	onEachBackend(t, func(w *world) {
		w.exec("CREATE TABLE changes (value TEXT)")
		var hasFailed sync.Map
		var want []string
		var q *typed.Queue
		for _, queue := range []string{"a", "b"} {
			var stop func()
			q, stop = w.runCredits(queue, func(ctx context.Context, j *typed.Job[int]) error {
				label := func(name string) string { return fmt.Sprint(queue, j.Args, " ", name) }
				step := func(ctx context.Context, name string, fn func(context.Context, string) error) error {
					_, err := typed.Try(ctx, name, typed.Retry{}, func(ctx context.Context) (int, error) {
						if err := fn(ctx, label(name)); err != nil {
							return 0, err
						}
						if _, isRepeated := hasFailed.LoadOrStore(label(name), true); !isRepeated {
							return 0, errInjected
						}
						return 0, nil
					})
					return err
				}
				byContext := func(ctx context.Context, value string) error { return w.changeOnce(ctx, w.box(), j.Delivery, value) }
				byStatement := func(_ context.Context, value string) error {
					time.Sleep(time.Millisecond) // so that the steps on two goroutines overlap
					return w.changeByStatement(j.Delivery, value)
				}
				onGoroutine := func(ctx context.Context, value string) error {
					done := make(chan error)
					go func() { done <- byContext(ctx, value) }()
					return <-done
				}
				beside := make(chan error, 1)
				go func() { beside <- step(ctx, "beside", byStatement) }()
				err := errors.Join(step(ctx, "statement", byStatement), <-beside, byContext(ctx, label("handler")))
				err = cmp.Or(err, step(ctx, "context", byContext))
				err = cmp.Or(err, step(ctx, "handler's context", func(_ context.Context, value string) error { return byContext(ctx, value) }))
				err = cmp.Or(err, step(ctx, "outer", func(ctx context.Context, value string) error {
					return cmp.Or(onGoroutine(ctx, value), step(ctx, "inner", onGoroutine))
				}))
				if err != nil || j.Args == 2 {
					return err
				}
				return j.Continue(ctx, 2)
			})
			defer stop()
			for _, round := range []string{"1 ", "2 "} {
				for _, name := range []string{"beside", "context", "handler", "handler's context", "inner", "outer", "statement"} {
					want = append(want, queue+round+name)
				}
			}
		}
		kit.Must(credit.Enqueue(w.t.Context(), q, 1))(w.t)
		time.Sleep(time.Minute)
		kit.Eq(w.t, "changes", w.column("changes"), want)
	})
}

// The rows of a dead job and of a sleeping one outlast KeepOnce, and go when the jobs have ended.
func TestOnceOutlastsKeepOnceWhileItsJobCanRun(t *testing.T) {
	const succeeds, dies, sleeps, diesInRoundTwo, roundTwo, hasNextJob, nextJob = 0, 1, 2, 3, 4, 5, 6
	onEachBackend(t, func(w *world) {
		ctx := w.t.Context()
		keepOnce := 7 * 24 * time.Hour
		if w.client != stream.Client(w.eng) { // a week of heartbeats takes too long
			w.config.Keep = 2 * time.Minute
			keepOnce = 7 * w.config.Keep
		}
		w.exec("CREATE TABLE changes (value TEXT)")
		var isMended atomic.Bool
		var queue atomic.Pointer[typed.Queue]
		q, stop := w.runCredits("q", func(ctx context.Context, j *typed.Job[int]) error {
			switch err := w.changeOnce(ctx, w.box(), j.Delivery, fmt.Sprint(j.Args)); {
			case err != nil || j.Args == succeeds || isMended.Load():
				return err
			case j.Args == sleeps:
				return typed.Sleep(ctx, "long", 100*keepOnce)
			case j.Args == diesInRoundTwo:
				return j.Continue(ctx, roundTwo)
			case j.Args == hasNextJob: // which dies
				next := kit.Must(credit.Record(queue.Load(), nextJob))(w.t)
				return j.Finish(ctx, nil, next)
			}
			return stream.Reject(errInjected)
		})
		defer stop()
		queue.Store(q)
		w.addRecords(kit.Must(credit.Record(q, dies))(w.t))
		for _, args := range []int{succeeds, sleeps, diesInRoundTwo, hasNextJob} {
			kit.Must(credit.Enqueue(ctx, q, args))(w.t)
			time.Sleep(time.Millisecond) // the rows of one millisecond stay together
		}
		w.settle()
		pass := func(days time.Duration) { time.Sleep(keepOnce / 7 * days) }
		pass(6)
		kit.Eq(w.t, "rows within KeepOnce", w.onceRows(), 7)
		pass(3)
		kit.Eq(w.t, "rows after KeepOnce", w.onceRows(), 4)

		isMended.Store(true)
		kit.Eq(w.t, "jobs that run again", kit.Must(q.Jobs().RunNow(ctx, stream.JobFilter{All: true}))(w.t), 4)
		pass(9)
		kit.Eq(w.t, "changes", w.column("changes"), []string{"0", "1", "2", "3", "4", "5", "6"})
		kit.Eq(w.t, "rows at the end", w.onceRows(), 0)
		kit.Eq(w.t, "warnings", w.warnings(), "")
	})
}

// Stored rows of each form count, also after KeepOnce while their jobs are open. Those without a queue count for all queues.
func TestStoredRowsOfOnce(t *testing.T) {
	onBoth(t, func(w *world) {
		ctx := w.t.Context()
		w.config.Keep = time.Nanosecond
		w.config.KeepOnce = time.Minute
		w.exec("CREATE TABLE changes (value TEXT)")
		w.exec(string(kit.Must(os.ReadFile("testdata/released/once.sql"))(w.t)))
		w.exec(`INSERT INTO runnel_outbox_once VALUES ('"" gone 0 0 0', 0), ('in "gone" "" "" jobs 0 0 0', 0), ('damaged', 0)`)
		w.exec("UPDATE runnel_outbox_once SET handled_at = 0")
		records := jobs("token", "place", "scope", "queue", "new")
		records[0].Headers = []stream.Header{{Key: "runnel.outbox", Value: []byte("AAAAAAAAAAAAAAAAAAAAAAAAAA")}}
		for i := range records {
			records[i].Timestamp = time.UnixMilli(946684800000)
		}
		producer := kit.Must(w.eng.NewProducer(ctx, stream.ProducerConfig{}))(w.t)
		for _, r := range records {
			kit.Must(producer.ProduceSync(ctx, &r))(w.t)
		}
		kit.Check(w.t, producer.Close(ctx))
		q := kit.Must(w.eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{topic}}))(w.t)
		defer q.Close(ctx)

		w.settle()
		kit.Await(w.t, hang, "the rows without a job to go", func() bool { return w.onceRows() <= 4 })
		for range records {
			d := kit.Must(q.Receive(ctx, 1))(w.t)[0]
			box := w.box()
			if string(d.Value) == "scope" {
				box = box.Scope("credit")
			}
			kit.Check(w.t, w.changeOnce(ctx, box, d, string(d.Value)))
		}
		kit.Eq(w.t, "changes", w.column("changes"), []string{"new"})
	})
}

// While a queue does not answer, nothing shows that a job has ended.
func TestOnceKeepsTheRowsOfAQueueThatDoesNotAnswer(t *testing.T) {
	onSQLite(t, func(w *world) {
		closed := w.newEngine()
		kit.Check(w.t, closed.Close())
		w.client = failingLists{w.eng, closed}
		w.exec(`INSERT INTO runnel_outbox_once VALUES ('in "q" "" "" jobs 0 0 0', 0)`)
		w.settle()
		w.wantLogged("cannot list the jobs of a queue")
		time.Sleep(time.Minute)
		kit.Eq(w.t, "rows", w.onceRows(), 1)
	})
}

// failingLists is a client whose jobs are in an engine that is closed.
type failingLists struct {
	stream.Client
	closed *stream.Engine
}

func (c failingLists) Jobs(queue string) *stream.Jobs { return c.closed.Jobs(queue) }
