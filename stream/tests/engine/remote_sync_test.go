package engine_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// The time of a request to the store, and the defaults of Remote with Sync.
const (
	syncedPut      = 50 * time.Millisecond
	syncedInterval = 100 * time.Millisecond
	syncedLease    = 30 * time.Second
)

// syncedMachine runs an engine with Remote.Sync, which has the topic "t".
type syncedMachine struct {
	*stream.Engine
	t     *testing.T
	store *memstore.Store
	link  *memstore.View
}

func onSyncedMachine(t *testing.T, fn func(t *testing.T, m *syncedMachine)) {
	synctest.Test(t, func(t *testing.T) {
		m := &syncedMachine{t: t, store: memstore.New()}
		m.start()
		rig.Create(t, m.Engine, "t", 1)
		fn(t, m)
	})
}

// start opens an engine on an empty disk.
func (m *syncedMachine) start() {
	m.link = m.store.View()
	m.link.Inject(memstore.Latency(syncedPut))
	o := internals.OnFS(vfs.NewMemory(), stream.Options{MinFree: -1, Remote: &stream.Remote{Store: m.link, Sync: true}})
	eng := kit.Must(stream.Open("/data", o))(m.t)
	m.t.Cleanup(func() { _ = eng.Close() }) // it fails if the store is down
	m.Engine = eng
}

// replace loses the machine, and starts another.
func (m *syncedMachine) replace() {
	m.link.SetDown(true)
	internals.Broker(m).Injection.Clients.Kill()
	m.start()
}

func (m *syncedMachine) producer() stream.Producer {
	return rig.NewProducer(m.t, m.Engine, stream.ProducerConfig{})
}

// queueWithJob opens the queue "q", and enqueues the job "id".
func (m *syncedMachine) queueWithJob() stream.Queue {
	q := m.queue()
	kit.Must(m.producer().ProduceSync(m.t.Context(), &stream.Record{Topic: "t", Headers: []stream.Header{stream.JobID("id")}}))(m.t)
	return q
}

func (m *syncedMachine) queue() stream.Queue {
	c := stream.QueueConfig{Group: "q", Topics: []string{"t"}, Lease: time.Hour, MaxRunTime: time.Hour, KeepFinished: time.Hour}
	return kit.Must(m.NewQueue(m.t.Context(), c))(m.t)
}

// txn returns a transaction with one record.
func (m *syncedMachine) txn() stream.Txn {
	tx := kit.Must(rig.NewProducer(m.t, m.Engine, stream.ProducerConfig{TransactionalID: "x"}).Begin(m.t.Context()))(m.t)
	kit.Must(tx.ProduceSync(m.t.Context(), &stream.Record{Topic: "t"}))(m.t)
	return tx
}

// syncedClients is what the calls of promisingCalls work on.
type syncedClients struct {
	*syncedMachine
	producer stream.Producer
	consumer stream.Consumer // of the group "g"; it has polled a record
	queue    stream.Queue
	delivery *stream.Delivery
	txn      stream.Txn
}

func errOnly[T any](_ T, err error) error { return err }

// promisingCalls returns the calls that promise durability.
func (c *syncedClients) promisingCalls(ctx context.Context) map[string]func() error {
	admin, jobs := c.Admin(), c.Jobs("q")
	record, first := stream.Record{Topic: "t"}, rig.TP("t", 0)
	outcome := make(chan error, 1)
	return map[string]func() error{
		"ProduceSync": func() error { return errOnly(c.producer.ProduceSync(ctx, &record)) },
		"ProduceAll":  func() error { return errOnly(c.producer.ProduceAll(ctx, []stream.Record{record, record}, nil)) },
		"Produce": func() error {
			c.producer.Produce(ctx, &record, func(_ stream.Receipt, err error) { outcome <- err })
			return <-outcome
		},
		"Txn.Commit": func() error { return c.txn.Commit(ctx) },

		"Commit": func() error { return c.consumer.Commit(ctx) },
		"CommitAsync": func() error {
			c.consumer.CommitAsync(nil, func(_ stream.Offsets, err error) { outcome <- err })
			return <-outcome
		},
		"Consumer.Close": func() error { return c.consumer.Close(ctx) },

		"NewQueue":            func() error { return errOnly(c.NewQueue(ctx, stream.QueueConfig{Group: "r", Topics: []string{"t"}})) },
		"Accept":              func() error { return c.queue.Accept(ctx, c.delivery) },
		"Release":             func() error { return c.queue.Release(ctx, time.Hour, c.delivery) },
		"Reject":              func() error { return c.queue.Reject(ctx, nil, c.delivery) },
		"Queue.Close":         func() error { return c.queue.Close(ctx) },
		"Finish":              func() error { return c.delivery.Finish(ctx, nil) },
		"Finish with records": func() error { return c.delivery.Finish(ctx, nil, record) },
		"Save":                func() error { return c.delivery.Save(ctx, "step", nil) },
		"Cancel":              func() error { return errOnly(jobs.Cancel(ctx, stream.JobFilter{ID: "id"})) },
		"Pause":               func() error { return jobs.Pause(ctx) },
		"Signal":              func() error { return jobs.Signal(ctx, "id", "go", nil) },

		"CreateTopic":   func() error { return admin.CreateTopic(ctx, "u", stream.TopicConfig{}) },
		"EnsureTopic":   func() error { return errOnly(admin.EnsureTopic(ctx, "u", stream.TopicConfig{})) },
		"AddPartitions": func() error { return admin.AddPartitions(ctx, "t", 2) },
		"AlterTopic":    func() error { return admin.AlterTopic(ctx, "t", map[string]string{"retention.ms": "9999999"}) },
		"DeleteTopic":   func() error { return admin.DeleteTopic(ctx, "t") },
		"DeleteRecords": func() error { return admin.DeleteRecords(ctx, map[stream.TopicPartition]int64{first: 1}) },
		"SetOffsets":    func() error { return admin.SetOffsets(ctx, "idle", stream.Offsets{first: {Offset: 0}}) },
		"DeleteOffsets": func() error { return admin.DeleteOffsets(ctx, "idle", first) },
		"DeleteGroup":   func() error { return admin.DeleteGroup(ctx, "idle") },
	}
}

func (m *syncedMachine) clients() *syncedClients {
	t, ctx := m.t, m.t.Context()
	c := &syncedClients{syncedMachine: m, producer: m.producer(), queue: m.queueWithJob()}
	c.delivery = kit.Must(c.queue.Receive(ctx, 1))(t)[0]
	c.consumer = rig.NewConsumer(t, m.Engine, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest})
	kit.Must(c.consumer.Poll(ctx, 1))(t)
	c.txn = m.txn()
	kit.Check(t, m.Admin().SetOffsets(ctx, "idle", stream.Offsets{rig.TP("t", 0): {Offset: 1}}))
	return c
}

// No call promises durability while the store is down. It succeeds when the store is back, and has an unknown outcome if a
// standby has taken over meanwhile (R5).
func TestSyncedCallsWaitForTheStore(t *testing.T) {
	kit.Slow(t)
	none := &syncedClients{syncedMachine: &syncedMachine{}}
	for name := range none.promisingCalls(t.Context()) {
		for _, isFenced := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/fenced=%v", name, isFenced), func(t *testing.T) {
				onSyncedMachine(t, func(t *testing.T, m *syncedMachine) { checkCallInOutage(t, m, name, isFenced) })
			})
		}
	}
}

func checkCallInOutage(t *testing.T, m *syncedMachine, name string, isFenced bool) {
	call := m.clients().promisingCalls(t.Context())[name]
	old, link := m.Engine, m.link
	link.SetDown(true)
	result := make(chan error, 1)
	go func() { result <- call() }()
	time.Sleep(3 * time.Second)
	if len(result) > 0 {
		t.Fatalf("it has returned during the outage: %v", <-result)
	}

	var want error
	if isFenced {
		m.start()
		want = stream.ErrOutcomeUnknown
	}
	link.SetDown(false)
	kit.Is(t, <-result, want)
	time.Sleep(time.Minute)
	kit.Eq(t, "Close reports a loss", old.Close() != nil, isFenced)
}

// A call that is repeated after an unknown outcome does not tell of the first one's effect before the store has it (R5).
func TestSyncedRepeatsWaitToo(t *testing.T) {
	onSyncedMachine(t, func(t *testing.T, m *syncedMachine) {
		p := rig.NewProducer(t, m.Engine, stream.ProducerConfig{Name: "p"})
		createTopic := func(ctx context.Context) error { return m.Admin().CreateTopic(ctx, "u", stream.TopicConfig{}) }
		m.link.SetDown(true)
		for i, call := range []func(context.Context) error{
			createTopic, createTopic,
			func(ctx context.Context) error {
				return errOnly(p.ProduceSync(ctx, &stream.Record{Topic: "t", Sequence: 1}))
			},
			func(ctx context.Context) error { return errOnly(p.LastSequence(ctx, rig.TP("t", 0))) },
		} {
			brief, cancel := context.WithTimeout(t.Context(), time.Second)
			if err := call(brief); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("call %d: %v", i, err)
			}
			cancel()
		}
	})
}

// Each record waits for one interval and one request at most, however many partitions and callers wait, and is then in the
// successor (R5).
func TestSyncedRecordsShareUploads(t *testing.T) {
	const partitions, rounds = 40, 30
	onSyncedMachine(t, func(t *testing.T, m *syncedMachine) {
		rig.Create(t, m.Engine, "wide", partitions)
		p := rig.NewProducer(t, m.Engine, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		var slowest time.Duration
		for range rounds {
			sent := time.Now()
			for n := range int32(partitions) {
				p.Produce(t.Context(), &stream.Record{Topic: "wide", Partition: n}, func(_ stream.Receipt, err error) {
					rig.Report(t, err)
					slowest = max(slowest, time.Since(sent))
				})
			}
			time.Sleep(7 * time.Millisecond)
		}
		kit.Check(t, p.Flush(t.Context()))
		if slowest > syncedInterval+syncedPut+10*time.Millisecond {
			t.Errorf("a record has waited %v", slowest)
		}
		m.replace()
		for n := range int32(partitions) {
			kit.Eq(t, "end", rig.EndOf(t, m.Engine, rig.TP("wide", n)), rounds)
		}
	})
}

// In an outage, weaker records and polls go on, a synced record times out with the cause, and the program can stop (R7, R8).
func TestSyncedEngineInAnOutage(t *testing.T) {
	onSyncedMachine(t, func(t *testing.T, m *syncedMachine) {
		ctx := t.Context()
		c := m.clients()
		m.link.SetDown(true)
		_, err := c.producer.ProduceSync(ctx, &stream.Record{Topic: "t"})
		kit.Eq(t, "unknown", errors.Is(err, stream.ErrOutcomeUnknown) && errors.Is(err, stream.ErrTimeout), true)
		kit.Contains(t, err.Error(), memstore.ErrDown.Error())

		began := time.Now()
		kit.Must(c.producer.ProduceSync(ctx, &stream.Record{Topic: "t", Acks: stream.AcksWritten}))(t)
		c.consumer.CommitAsync(stream.Offsets{rig.TP("t", 0): {}}, func(stream.Offsets, error) {})
		kit.Must(c.consumer.Poll(ctx, 1))(t)
		kit.Eq(t, "automatic commit", rig.Committed(t, c.consumer, rig.TP("t", 0)), 1)
		kit.Eq(t, "wait", time.Since(began), 0)

		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err = c.queue.Receive(brief, 1)
		kit.Contains(t, err.Error(), "held back", memstore.ErrDown.Error())
		err = c.queue.Run(brief, func(context.Context, *stream.Delivery) error { return nil })
		kit.Contains(t, err.Error(), "CloseTimeout")
		kit.Contains(t, c.consumer.Close(ctx).Error(), "CloseTimeout")
	})
}

// A commit that has given up the wait can be repeated, and Abort tells that it has succeeded (R5).
func TestSyncedCommitCanBeAskedAgain(t *testing.T) {
	for _, aborts := range []bool{false, true} {
		onSyncedMachine(t, func(t *testing.T, m *syncedMachine) {
			tx := m.txn()
			again, want := tx.Commit, error(nil)
			if aborts {
				again, want = tx.Abort, stream.ErrInvalidTxnState
			}
			m.link.SetDown(true)
			for _, end := range []func(context.Context) error{tx.Commit, again} {
				brief, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				kit.Eq(t, "unknown", errors.Is(end(brief), stream.ErrOutcomeUnknown), true)
				cancel()
			}
			m.link.SetDown(false)
			kit.Is(t, again(t.Context()), want)

			m.replace()
			config := stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted}
			kit.Eq(t, "records", len(rig.Poll(t, rig.NewConsumer(t, m.Engine, config), 10)), 1)
		})
	}
}

// Handlers end before a standby can take over. Their jobs run again, with the same attempt, when the store is back. Wait
// reports only an end that the store has (R5).
func TestSyncedJobsStopWithoutTheLease(t *testing.T) {
	onSyncedMachine(t, func(t *testing.T, m *syncedMachine) {
		q := m.queueWithJob()
		attempts, causes := make(chan int, 2), make(chan error, 2)
		finish := make(chan struct{})
		go q.Run(t.Context(), func(ctx context.Context, d *stream.Delivery) error {
			attempts <- d.Attempt
			select {
			case <-ctx.Done():
				causes <- context.Cause(ctx)
			case <-finish:
			}
			return nil
		})
		<-attempts
		m.link.SetDown(true)
		began := time.Now()
		kit.Eq(t, "cause", errors.Is(<-causes, stream.ErrLeaseLost), true)
		kit.Eq(t, "in time", time.Since(began) <= syncedLease*4/5, true)

		time.Sleep(time.Minute)
		kit.Eq(t, "starts in the outage", len(attempts), 0)
		why := fmt.Sprint(kit.Must(m.Explain(t.Context(), "q"))(t))
		kit.Eq(t, why, strings.Contains(why, memstore.ErrDown.Error()), true)
		m.link.SetDown(false)
		kit.Eq(t, "attempt", <-attempts, 1)

		close(finish)
		kit.Must(m.Jobs("q").Wait(t.Context(), "id"))(t)
		m.replace()
		kit.Eq(t, "state", kit.Must(m.Jobs("q").Get(t.Context(), "id"))(t).State, stream.JobFinished)
	})
}

// A job that takes its machine down as soon as it starts becomes dead (G6).
func TestSyncedJobThatKillsMachinesDies(t *testing.T) {
	onSyncedMachine(t, func(t *testing.T, m *syncedMachine) {
		q := m.queueWithJob()
		for range 20 {
			brief, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			_, err := q.Receive(brief, 1)
			cancel()
			if err != nil {
				break
			}
			m.replace()
			q = m.queue()
		}
		kit.Eq(t, "state", kit.Must(m.Jobs("q").Get(t.Context(), "id"))(t).State, stream.JobDead)
	})
}

// A job whose attempt cannot reach the store after a takeover does not start, and loses no attempt.
func TestSyncedAttemptWaitsAfterATakeover(t *testing.T) {
	onSyncedMachine(t, func(t *testing.T, m *syncedMachine) {
		m.queueWithJob()
		m.replace()
		q := m.queue()
		m.link.SetDown(true)
		began := time.Now()
		var outage sync.WaitGroup
		defer outage.Wait()
		outage.Go(func() {
			time.Sleep(2 * syncedLease)
			job, err := m.Jobs("q").Get(t.Context(), "id")
			if err != nil || job.State != stream.JobReady {
				t.Errorf("the job is %v: %v", job.State, err)
			}
			m.link.SetDown(false)
		})
		kit.Eq(t, "attempt", kit.Must(q.Receive(t.Context(), 1))(t)[0].Attempt, 1)
		kit.Eq(t, "after the outage", time.Since(began) >= 2*syncedLease, true)
	})
}
