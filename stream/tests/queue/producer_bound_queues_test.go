package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// These are the tests of a queue's bounds.

// tryJob enqueues a job without waiting for room, once the queue and the client know of all that has happened before.
func (r *queueRig) tryJob(value string, headers ...stream.Header) error {
	kit.Advance(untilBoundsAreKnown)
	p := r.failing()
	defer p.Close(r.ctx)
	return errorOf(p.ProduceSync(r.ctx, &stream.Record{Topic: "jobs", Key: []byte("key"), Value: []byte(value), Headers: headers}))
}

// MaxOpenJobs counts the jobs that are neither finished nor dead. It can be changed while the queue is open, and is stored.
func TestMaxOpenJobs(t *testing.T) {
	kit.Slow(t)
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobs: 3, Lease: time.Hour})
		r.ok(errors.Join(r.tryJob("later", stream.NotBefore(time.Now().Add(time.Hour))), r.tryJob("a"), r.tryJob("b")))
		full := r.asFull(r.tryJob("refused"))
		kit.Eq(t, "refusal", *full, stream.FullError{Bound: "MaxOpenJobs", Limit: 3, Reader: "q", RetryAfter: time.Second, Key: "key"})
		r.explains("queue q is full")

		ds := r.receive(q, 2, "a#1 b#1")
		r.asFull(r.tryJob("refused"))
		r.ok(q.Reject(r.ctx, errors.New("no"), ds[0]))
		r.ok(r.tryJob("c"))
		r.asFull(r.tryJob("refused"))

		waiting := r.sendInBackground(r.ctx, r.manual(stream.ProducerConfig{}), &stream.Record{Topic: "jobs", Value: []byte("d")})
		kit.Advance(20 * time.Second)
		kit.Eq(t, "calls that have returned", len(waiting), 0)
		r.ok(q.Accept(r.ctx, ds[1]))
		r.ok(kit.Receive(t, time.Second, "the call", waiting))
		kit.Eq(t, "refused", r.metrics().Refused, 3)

		r.queue(stream.QueueConfig{MaxOpenJobs: 4})
		r.ok(q.Close(r.ctx))
		r.ok(r.tryJob("e"))
		r.restart()
		enqueue := func() error {
			kit.Advance(untilBoundsAreKnown)
			return errorOf(r.jobsOf("q").Enqueue(r.ctx, r.failing(), &stream.Record{Topic: "jobs"}))
		}
		kit.Eq(t, "limit after a restart", r.asFull(enqueue()).Limit, 4)
		r.queue(stream.QueueConfig{})
		r.ok(enqueue())
	})
}

// Each queue of a topic can refuse a record, and a refusal by one takes no room in another.
func TestBoundsOfTwoQueues(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobs: 1})
		r.queue(stream.QueueConfig{Group: "audit", MaxOpenJobs: 2})
		r.ok(r.tryJob("a"))
		for range 3 {
			kit.Eq(t, "full queue", r.asFull(r.tryJob("refused")).Reader, "q")
		}
		r.ok(q.Accept(r.ctx, r.receive(q, 1, "a#1")...))
		r.ok(r.tryJob("b"))
		r.ok(q.Accept(r.ctx, r.receive(q, 1, "b#1")...))
		kit.Eq(t, "full queue", r.asFull(r.tryJob("refused")).Reader, "audit")
	})
}

// A call or a transaction is checked once for a queue, however many of its topics it writes to.
func TestBoundOfAQueueWithTwoTopics(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "urgent", 1)
		q := r.queue(stream.QueueConfig{Topics: []string{"jobs", "urgent"}, MaxOpenJobs: 1})
		defer r.run(q, func(context.Context, *stream.Delivery) error { return nil })()
		records := []stream.Record{{Topic: "jobs"}, {Topic: "urgent"}}
		kit.Must(r.failing().ProduceAll(r.ctx, records, nil))(t)

		kit.Advance(untilBoundsAreKnown)
		tx := rig.Begin(t, r.manual(stream.ProducerConfig{TransactionalID: "t", FailWhenFull: true}))
		for _, record := range records {
			kit.Must(tx.ProduceSync(r.ctx, &record))(t)
			kit.Advance(untilBoundsAreKnown)
		}
		r.ok(tx.Commit(r.ctx))
	})
}

// A call whose context ends before the room is known does not let others pass.
func TestEndedContextKeepsTheBound(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.queue(stream.QueueConfig{MaxOpenJobs: 1})
		p := r.failing()
		kit.Must(p.ProduceSync(r.ctx, &stream.Record{Topic: "jobs"}))(t)
		ended, cancel := context.WithCancel(r.ctx)
		cancel()
		_, _ = p.ProduceSync(ended, &stream.Record{Topic: "jobs"}) // it fails for either reason
		r.asFull(errorOf(p.ProduceSync(r.ctx, &stream.Record{Topic: "jobs"})))
	})
}

// The pace of the jobs says nothing about when a queue that is full of scheduled jobs has room.
func TestAdviceOfAQueueWithNoReadyJob(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		defer r.run(r.queue(stream.QueueConfig{MaxOpenJobs: 1}), func(context.Context, *stream.Delivery) error {
			time.Sleep(5 * time.Millisecond)
			return nil
		})()
		r.ok(errors.Join(r.tryJob("quick"), r.tryJob("later", stream.NotBefore(time.Now().Add(time.Hour)))))
		kit.Eq(t, "RetryAfter", r.asFull(r.tryJob("refused")).RetryAfter, time.Second)
	})
}

// Records that fail after they have passed the bound give their room back, and a deleted queue lets all calls pass.
func TestRoomOfFailedRecords(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobs: 1})
		kit.Advance(untilBoundsAreKnown)
		p := r.manual(stream.ProducerConfig{MaxMessageBytes: 500})
		tooLarge := line(rig.TP("jobs", 0), "")
		kit.Is(t, errorOf(p.ProduceSync(r.ctx, tooLarge)), stream.ErrRecordTooLarge)
		kit.Is(t, errorOf(p.ProduceAll(r.ctx, []stream.Record{*tooLarge}, nil)), stream.ErrRecordTooLarge)
		fenced := rig.Begin(t, r.manual(stream.ProducerConfig{TransactionalID: "t"}))
		r.manual(stream.ProducerConfig{TransactionalID: "t"})
		kit.Is(t, errorOf(fenced.ProduceSync(r.ctx, &stream.Record{Topic: "jobs"})), stream.ErrFenced)
		closed := r.failing()
		r.ok(closed.Close(r.ctx))
		kit.Is(t, errorOf(closed.ProduceSync(r.ctx, &stream.Record{Topic: "jobs"})), stream.ErrClosed)
		r.ok(r.tryJob("a"))
		if r.kind.IsElected() { // a call that waits keeps the queue from being deleted
			return
		}

		kit.Advance(untilBoundsAreKnown)
		waiting := r.sendInBackground(r.ctx, p, &stream.Record{Topic: "jobs"})
		r.ok(q.Close(r.ctx))
		r.ok(r.client().Admin().DeleteGroup(r.ctx, "q"))
		r.ok(kit.Receive(t, time.Minute, "the call", waiting))
	})
}

// A full queue still takes the records of Finish, those that a handler sends with its context, and dead letters. Calls that wait for room
// do not hold them up (C7).
func TestAcceptedWorkIsNeverRefused(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "dead", 1)
		r.queue(stream.QueueConfig{Group: "undertaker", Topics: []string{"dead"}, MaxOpenJobs: 1})
		q := r.queue(stream.QueueConfig{MaxOpenJobs: 1, DeadLetter: "dead"})
		r.ok(r.tryJob("first"))
		kit.Advance(untilBoundsAreKnown)
		p := r.manual(stream.ProducerConfig{})
		waiting := r.sendInBackground(r.ctx, p, &stream.Record{Topic: "jobs", Value: []byte("outsider")})

		var order []string
		stop := r.run(q, func(ctx context.Context, d *stream.Delivery) error {
			order = append(order, string(d.Value))
			time.Sleep(untilBoundsAreKnown)
			if string(d.Value) != "first" {
				return stream.Reject(errors.New("no"))
			}
			r.ok(errorOf(p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Value: []byte("sent")})))
			return d.Finish(ctx, nil, stream.Record{Topic: "jobs", Value: []byte("next")})
		})
		r.ok(<-waiting)
		kit.Advance(time.Minute)
		kit.Is(t, stop(), context.Canceled)
		kit.Eq(t, "jobs", order, []string{"first", "sent", "next", "outsider"})
		kit.Eq(t, "dead letters", rig.EndOf(t, r.direct(), rig.TP("dead", 0)), 3)
	})
}

// A handler's record passes a topic's bound too, also behind a record that waits in the same producer.
func TestHandlerPassesTheBoundOfATopic(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		for _, p := range []stream.Producer{r.failing(), r.manual(stream.ProducerConfig{})} {
			r.sendInBackground(r.ctx, p, line(lines0, "filler"))
			r.ok(r.tryJob("a"))
			sent := make(chan error, 1)
			stop := r.run(r.queue(stream.QueueConfig{}), func(ctx context.Context, _ *stream.Delivery) error {
				sent <- errorOf(p.ProduceSync(ctx, line(lines0, "handled")))
				return nil
			})
			r.ok(kit.Receive(t, time.Second, "the handler's record", sent))
			kit.Is(t, stop(), context.Canceled)
		}
		kit.Eq(t, "stored", r.texts(lines0), []string{"handled", "handled"})
	})
}

// While no job starts, the wait is that of the oldest ready job. Jobs that wait for their time or their key are not ready.
func TestMaxWaitWhileNoJobStarts(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxWait: 10 * time.Second, PerKey: 1, Lease: time.Hour})
		r.enqueue("other key", "first")
		r.receive(q, 1, "first#1")
		r.ok(errors.Join(r.tryJob("later", stream.NotBefore(time.Now().Add(time.Hour))), r.tryJob("a"), r.tryJob("b")))
		kit.Advance(10 * time.Second)
		full := r.asFull(r.tryJob("refused"))
		kit.Eq(t, "refusal", *full, stream.FullError{Bound: "MaxWait", Limit: int64(10 * time.Second), Reader: "q", RetryAfter: time.Second, Key: "key"})

		r.receive(q, 2, "a#1")
		kit.Advance(time.Minute)
		r.ok(r.tryJob("held"))
	})
}

// overload describes callers that enqueue at random times, and workers that take a random time for each job.
type overload struct {
	config   stream.QueueConfig
	jobTime  time.Duration // on average
	capacity float64       // jobs a second
	factor   float64       // of the arrivals to the capacity
}

// overloadResult is what the callers and the workers have seen.
type overloadResult struct {
	p99        time.Duration // of the waits
	throughput float64       // as a share of the capacity
	refused    int64
}

func (r *queueRig) runOverload(o overload, duration time.Duration) (result overloadResult) {
	random := kit.Rand(r.t)
	var mu sync.Mutex
	var waits []time.Duration
	stop := r.run(r.queue(o.config), func(ctx context.Context, d *stream.Delivery) error {
		mu.Lock()
		waits = append(waits, time.Since(d.Timestamp))
		mu.Unlock()
		return sleepAsTold(ctx, d)
	})

	p := r.failing()
	var refused atomic.Int64
	countRefusal := func(_ stream.Receipt, err error) {
		if err != nil {
			refused.Add(1)
			kit.Eq(r.t, "advice is positive", r.asFull(err).RetryAfter > 0, true)
		}
	}
	for end := time.Now().Add(duration); time.Now().Before(end); {
		time.Sleep(time.Duration(random.ExpFloat64() * float64(time.Second) / (o.capacity * o.factor)))
		p.Produce(r.ctx, &stream.Record{Topic: "jobs", Value: fmt.Append(nil, aroundMean(random, o.jobTime))}, countRefusal)
	}
	mu.Lock()
	result.throughput = float64(len(waits)) / duration.Seconds() / o.capacity
	mu.Unlock()
	kit.Advance(time.Minute)
	kit.Is(r.t, stop(), context.Canceled)

	slices.Sort(waits)
	result.p99 = waits[len(waits)*99/100]
	result.refused = refused.Load()
	return result
}

func aroundMean(random *rand.Rand, mean time.Duration) time.Duration {
	return time.Duration((0.5 + random.Float64()) * float64(mean))
}

// Under overload, MaxWait keeps the wait near its limit and the workers busy. Below the capacity it refuses nothing.
func TestMaxWaitUnderLoad(t *testing.T) {
	kit.Slow(t)
	workers := stream.QueueConfig{Workers: 4, MaxWait: time.Second}
	paced := stream.QueueConfig{Workers: 4, MaxWait: time.Second, Rate: 20}
	for name, o := range map[string]overload{
		"half":          {workers, 200 * time.Millisecond, 20, 0.5},
		"twice":         {workers, 200 * time.Millisecond, 20, 2},
		"ten times":     {workers, 200 * time.Millisecond, 20, 10},
		"twice a rate":  {paced, time.Millisecond, 20, 2},
		"half the rate": {paced, time.Millisecond, 20, 0.5},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) { r.checkOverload(o) })
		})
	}
}

// checkOverload expects no refusal below the capacity. Above it, it expects a wait near 1 s, and busy workers.
func (r *queueRig) checkOverload(o overload) {
	got := r.runOverload(o, 30*time.Second)
	r.t.Logf("%+v", got)
	switch {
	case o.factor < 1 && got.refused > 0:
		r.t.Errorf("%d jobs are refused below the capacity", got.refused)
	case o.factor > 1 && (got.p99 > 2500*time.Millisecond || got.p99 < 700*time.Millisecond || got.throughput < 0.9):
		r.t.Errorf("a p99 of %v, at %.2f of the capacity", got.p99, got.throughput)
	}
}
