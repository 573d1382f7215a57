package streamtest_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// randomUser makes random calls and ignores their errors. Nothing that it can do is a fault of the client.
type randomUser struct {
	*rand.Rand
	ctx    context.Context
	c      stream.Client
	unruly bool // it moves offsets and deletes things, which turns some checks off
}

var randomTopics = []string{"plain", "compacted", "expiring"}

func oneOf[T any](u randomUser, choices ...T) T { return choices[u.IntN(len(choices))] }

// again pauses, and reports whether the user goes on.
func (u randomUser) again() bool {
	time.Sleep(oneOf(u, 0, 0, time.Millisecond, 300*time.Millisecond, time.Second))
	return u.ctx.Err() == nil && u.IntN(12) > 0
}

func (u randomUser) record() stream.Record {
	id, soon := stream.JobID(strconv.Itoa(u.IntN(20))), dueIn(time.Second)
	return stream.Record{
		Headers: oneOf(u, nil, nil, nil, []stream.Header{id}, []stream.Header{soon}),
		Topic:   oneOf(u, randomTopics...), Key: []byte(oneOf(u, "a", "b", "d")), Acks: stream.Acks(u.IntN(4)),
		Value: oneOf(u, nil, []byte{}, make([]byte, 400), []byte(strconv.Itoa(u.IntN(1000)))),
	}
}

// rewriter is an interceptor that changes records.
type rewriter struct{ moves bool }

func (rewriter) OnAcknowledgement(stream.Receipt, error) {}
func (rewriter) OnCommit(stream.Offsets)                 {}

func (w rewriter) OnSend(r *stream.Record) {
	r.Value = []byte{}
	if w.moves {
		r.Topic, r.Key, r.Value = "compacted", []byte("a"), nil
	}
}

func (w rewriter) OnConsume(rs []stream.Record) {
	rs[0].Value = []byte("changed")
	if w.moves {
		rs[0].Topic = "renamed"
	}
}

func (u randomUser) send(s stream.Sender, sequence int64) {
	r := u.record()
	r.Sequence = sequence
	switch u.IntN(5) {
	case 0:
		s.Produce(u.ctx, &r, nil)
	case 1:
		ctx, cancel := context.WithCancel(u.ctx)
		s.Produce(ctx, &r, nil)
		cancel()
	case 2:
		_, _ = s.ProduceAll(u.ctx, []stream.Record{r, u.record(), r}, nil)
	case 3:
		typed := stream.NewTypedProducer(s, stream.StringCodec(), stream.StringCodec())
		_, _ = typed.ProduceSync(u.ctx, &stream.TypedRecord[string, string]{Topic: r.Topic, Key: "a", Value: "typed"})
	default:
		_, _ = s.ProduceSync(u.ctx, &r)
	}
}

func (u randomUser) produce() {
	config := oneOf(u, stream.ProducerConfig{}, stream.ProducerConfig{Name: "n"},
		stream.ProducerConfig{Linger: time.Second},
		stream.ProducerConfig{Interceptors: []stream.ProducerInterceptor{rewriter{u.unruly}}})
	p, err := u.c.NewProducer(u.ctx, config)
	for i := 1; err == nil && u.again(); i++ {
		u.send(p, int64(i*len(config.Name)))
	}
}

func (u randomUser) transact() {
	p, err := u.c.NewProducer(u.ctx, stream.ProducerConfig{TransactionalID: "t", TransactionTimeout: time.Second})
	for err == nil && u.again() {
		var tx stream.Txn
		if tx, err = p.Begin(u.ctx); err != nil {
			return
		}
		u.send(tx, 0)
		if !u.again() {
			return
		}
		u.send(tx, 0)
		if u.IntN(3) > 0 {
			_ = tx.Commit(u.ctx)
		}
		_ = tx.Abort(u.ctx)
	}
}

func (u randomUser) interceptors() []stream.ConsumerInterceptor {
	return oneOf(u, nil, nil, []stream.ConsumerInterceptor{rewriter{u.unruly}})
}

func (u randomUser) consume() {
	co, err := u.c.NewConsumer(u.ctx, stream.ConsumerConfig{
		Group: oneOf(u, "g", "g", "g", ""), InstanceID: oneOf(u, "", "", "", "static"), Topics: randomTopics,
		Reset:     []stream.Reset{stream.ResetDefault, stream.ResetEarliest, stream.ResetLatest}[u.IntN(3)],
		Isolation: []stream.Isolation{stream.ReadCommitted, stream.ReadUncommitted}[u.IntN(2)], Visibility: stream.Visibility(u.IntN(3)),
		Reuse: u.IntN(2) == 0, ManualCommit: u.IntN(2) == 0, CommitInterval: time.Millisecond, Interceptors: u.interceptors(),
		MaxPollInterval: oneOf(u, 900*time.Millisecond, time.Minute), SessionTimeout: time.Second,
		Assignors: []stream.Assignor{stream.CooperativeStickyAssignor(), stream.RangeAssignor()}[:1+u.IntN(2)],
	})
	if err != nil {
		return
	}
	defer co.Close(u.ctx)
	handle := func(rs ...stream.Record) bool {
		switch n := u.IntN(12); {
		case n == 0:
			_ = co.Commit(u.ctx)
		case n == 1:
			co.CommitAsync(nil, nil)
		case n == 2:
			_ = co.CommitRecords(u.ctx, rs...)
		case n == 3:
			_ = co.Subscribe(randomTopics[u.IntN(2):]...)
		case n == 4 && u.unruly:
			_ = oneOf(u, co.SeekToStart, co.SeekToEnd)()
		}
		return u.IntN(4) > 0
	}
	for u.again() {
		switch u.IntN(3) {
		case 0:
			rs, _ := co.Poll(u.ctx, 3)
			handle(rs...)
		case 1:
			co.Records(u.ctx)(func(r stream.Record, err error) bool { return err == nil && handle(r) })
		case 2:
			co.Batches(u.ctx, 3, time.Second)(func(rs []stream.Record, err error) bool { return err == nil && handle(rs...) })
		}
	}
}

func (u randomUser) process() {
	_ = u.c.Process(u.ctx, stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: oneOf(u, "p1", "p2", "p3")},
		Consumer: stream.ConsumerConfig{Group: "p", Topics: randomTopics, Reset: stream.ResetEarliest}, MaxRecords: 3,
	}, func(_ context.Context, tx stream.Txn, _ []stream.Record) error {
		u.send(tx, 0)
		if !u.again() {
			return oneOf(u, stream.ErrDiskFull, errors.New("permanent"))
		}
		return nil
	})
}

func (u randomUser) work() {
	perKey := 1
	if u.unruly {
		perKey = u.IntN(3)
	}
	q, err := u.c.NewQueue(u.ctx, stream.QueueConfig{
		Group: "q", Topics: randomTopics[1:], DeadLetter: "plain", Lease: time.Second, MaxRunTime: 500 * time.Millisecond,
		MaxAttempts: 2, PerKey: perKey, Interceptors: u.interceptors(),
	})
	if err != nil {
		return
	}
	defer q.Close(u.ctx)
	if u.IntN(3) == 0 {
		own := randomUser{Rand: rand.New(rand.NewPCG(u.Uint64(), 0)), ctx: u.ctx} // a handler may outlive Run
		_ = q.Run(u.ctx, func(context.Context, *stream.Delivery) error {
			own.again()
			return oneOf(own, nil, nil, errors.New("again"), stream.Reject(nil), stream.Snooze(time.Second))
		})
	}
	for ds, err := q.Receive(u.ctx, 2); err == nil && u.again(); ds, err = q.Receive(u.ctx, 2) {
		switch u.IntN(4) {
		case 0:
			_ = q.Release(u.ctx, 0, new(*ds[0]))
		case 1:
			_ = q.Renew(u.ctx, ds...)
		default:
			_ = q.Accept(u.ctx, ds...)
		}
	}
}

func (u randomUser) ensureTopics() {
	for i, c := range []stream.TopicConfig{
		{Partitions: 2},
		{SegmentBytes: 1024, Cleanup: stream.CleanupCompact, DeleteRetention: time.Millisecond},
		{SegmentBytes: 1024, Retention: 2 * time.Second},
	} {
		_, _ = u.c.Admin().EnsureTopic(u.ctx, randomTopics[i], c)
	}
}

func (u randomUser) administer() {
	for a := u.c.Admin(); u.again(); {
		switch n, topic, group := u.IntN(20), oneOf(u, randomTopics...), oneOf(u, "g", "p", "q"); {
		case n == 0:
			_, _ = stream.JobsOf(u.c, "q").RunNow(u.ctx, stream.JobFilter{States: []stream.JobState{stream.JobDead}})
		case n == 1:
			_ = a.AddPartitions(u.ctx, "plain", 3)
		case !u.unruly:
		case n == 2:
			_ = a.DeleteRecords(u.ctx, map[stream.TopicPartition]int64{{Topic: topic}: -1})
		case n == 3:
			_ = a.DeleteTopic(u.ctx, topic)
			u.ensureTopics()
		case n == 4:
			_ = a.DeleteGroup(u.ctx, group)
		case n == 5:
			_ = a.SetOffsets(u.ctx, group, stream.Offsets{{Topic: topic}: {}})
		case n == 6:
			_ = a.AlterTopic(u.ctx, topic, nil, "cleanup.policy")
		case n == 7:
			_ = a.AlterTopic(u.ctx, topic, map[string]string{"runnel.delete.finished": oneOf(u, "true", "false")})
		}
	}
}

// useAtRandom runs several users for five seconds.
func useAtRandom(ctx context.Context, c stream.Client, rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	u := randomUser{rng, ctx, c, rng.IntN(2) == 0}
	u.ensureTopics()
	readers := []func(randomUser){randomUser.consume, randomUser.process, randomUser.work}
	var all sync.WaitGroup
	for _, role := range append(slices.Repeat([]func(randomUser){randomUser.produce, oneOf(u, readers...)}, 2),
		randomUser.transact, randomUser.administer, oneOf(u, readers...)) {
		u := randomUser{rand.New(rand.NewPCG(rng.Uint64(), 0)), ctx, c, u.unruly}
		all.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
				role(u)
			}
		})
	}
	all.Wait()
}

var withQuickCleaner = streamtest.WithOptions(stream.Options{CleanInterval: time.Second})

// The built-in checks raise no false alarm, whatever a program does before and after a crash.
func TestTorturePassesRandomPrograms(t *testing.T) {
	streamtest.Torture(t, tortureRuns(), func(t *shopTrial, c stream.Client) error {
		useAtRandom(t.Context(), c, t.Rand())
		return nil
	}, resumeOnly, withQuickCleaner)
}

// Nor do they with the faults of WithFaults. All calls of the programs have a deadline.
func TestTorturePassesRandomProgramsWithRandomFaults(t *testing.T) {
	streamtest.Torture(t, tortureRuns(), func(t *shopTrial, c stream.Client) error {
		useAtRandom(t.Context(), c, t.Rand())
		return nil
	}, nil, withQuickCleaner, streamtest.WithFaults())
}

// Nor do they if the workload sets faults, whose helpers may meet the crash.
func TestTorturePassesRandomProgramsWithFaults(t *testing.T) {
	kit.Slow(t)
	streamtest.Torture(t, tortureRuns(), func(t *shopTrial, c stream.Client) error {
		t.Go(func() error { useAtRandom(t.Context(), c, t.Rand()); return nil })
		for u := (randomUser{Rand: t.Rand()}); u.IntN(6) > 0; {
			time.Sleep(501 * time.Millisecond)
			lift := oneOf(u, streamtest.FillDisk, streamtest.FailNextCommit, streamtest.FenceNextTxn,
				func(t testing.TB, e *stream.Engine) func() { return streamtest.UnknownNextCommit(t, e, u.IntN(2) == 0) },
				func(t testing.TB, e *stream.Engine) func() { return streamtest.FailNextSync(t, e, "plain") },
			)(t, t.Engine())
			time.Sleep(time.Second)
			lift()
		}
		return nil
	}, nil, withQuickCleaner)
}

// Nor do they while the program is running, or across several restarts that History is not told of.
func TestHistoryPassesRandomPrograms(t *testing.T) {
	rng := kit.Rand(t)
	for range 1 + tortureRuns()/5 {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			var h streamtest.History
			var all sync.WaitGroup
			defer all.Wait()
			for range 3 {
				c, own := h.Wrap(eng), rand.New(rand.NewPCG(rng.Uint64(), 0))
				all.Go(func() { useAtRandom(t.Context(), c, own) })
				time.Sleep(time.Duration(rng.IntN(4)) * time.Second)
				if err := h.Check(t.Context(), c); !errors.Is(err, stream.ErrUnknownTopic) { // deleted while it was read
					kit.Check(t, err)
				}
				time.Sleep(time.Second)
				if rng.IntN(2) == 0 {
					eng = streamtest.Restart(t, eng)
				} else {
					eng = streamtest.PowerCut(t, eng)
					h.AllowUnsyncedLoss()
				}
			}
			all.Wait()
			kit.Check(t, h.Check(t.Context(), eng))
		}, withQuickCleaner)
	}
}
