package queue_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// These are the tests of MaxOpenJobsPerKey while the queue's settings, topics and keys come and go.

// Without PerKey, jobs start in the order of the log and all at once, however often the bound was set or removed while they waited.
func TestKeyBoundKeepsOrderAndConcurrency(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		var want []string
		var q stream.Queue
		for round, config := range []stream.QueueConfig{{}, {MaxOpenJobsPerKey: 99}, {}, {MaxOpenJobsPerKey: 99}} {
			if q != nil {
				r.ok(q.Close(r.ctx))
			}
			if round == 2 {
				r.restart()
			}
			q = r.queue(config)
			for _, key := range []string{"a", "a", "b", "", "a"} {
				value := fmt.Sprint(key, len(want))
				r.enqueue(key, value)
				want = append(want, value+"#1")
			}
			kit.Advance(untilBoundsAreKnown)
		}
		r.fillKey("a", 99-12)
		r.receive(q, len(want), strings.Join(want, " "))
	})
}

// The count follows retries, a change of PerKey and a deleted topic.
func TestKeyBoundThroughChanges(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "other", 1)
		config := stream.QueueConfig{Topics: []string{"jobs", "other"}, MaxOpenJobsPerKey: 4}
		q := r.queue(config)
		r.enqueue("a", "first")
		r.ok(q.Release(r.ctx, time.Hour, r.receive(q, 1, "first#1")...))
		kit.Must(r.failing().ProduceSync(r.ctx, &stream.Record{Topic: "other", Key: []byte("a")}))(t)
		r.fillKey("a", 2)
		for _, perKey := range []int{1, 3, 0} {
			r.ok(q.Close(r.ctx))
			config.PerKey = perKey
			q = r.queue(config)
			r.fillKey("a", 0)
		}
		if !r.differs(removesRecords) {
			r.ok(r.admin().DeleteTopic(r.ctx, "other"))
			r.fillKey("a", 1)
		}
		r.cancel(stream.JobFilter{Key: []byte("a")}, 4)
		r.fillKey("a", 4)
	})
}

// The queue keeps no memory for keys whose jobs have ended.
func TestQueueForgetsIdleKeys(t *testing.T) {
	kit.Slow(t)
	withEngineRig(t, countsMemory, 0, func(t *testing.T, r *queueRig) {
		const keys = 30_000
		q := r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 5})
		var records []stream.Record
		for i := range keys {
			records = append(records, *keyed(fmt.Sprint(i), ""))
		}
		kit.Must(r.failing().ProduceAll(r.ctx, records, nil))(t)
		r.fillKey("0", 4)
		for left := keys + 4; left > 0; {
			ds := kit.Must(q.Receive(r.ctx, 1000))(t)
			r.ok(q.Accept(r.ctx, ds...))
			left -= len(ds)
		}
		kit.Advance(time.Hour)

		before := kit.LiveHeap()
		r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 4}) // a new limit drops all counts
		if kept := before - kit.LiveHeap(); kept > 100<<10 {
			t.Errorf("the counts of idle keys take %d bytes", kept)
		}
	})
}

// Two clients can each take a key's room once. Then both are refused, and both get the room that comes.
func TestTwoClientsFillOneKey(t *testing.T) {
	const limit = 5
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobsPerKey: limit})
		var enqueue [2]func(failsWhenFull bool) error
		for i := range enqueue {
			o := &cluster.Options{Dial: wire.Dialer(r.eng), FullQueues: true}
			c := kit.Must(cluster.Connect(r.ctx, []string{"runnel:9092"}, o))(t)
			defer c.Close()
			enqueue[i] = func(failsWhenFull bool) error {
				p := rig.NewProducer(t, c, stream.ProducerConfig{FailWhenFull: failsWhenFull})
				defer p.Close(r.ctx)
				return errorOf(stream.JobsOf(c, "q").Enqueue(r.ctx, p, keyed("a", "a")))
			}
		}
		var stored atomic.Int64
		var clients sync.WaitGroup
		for _, send := range enqueue {
			clients.Go(func() {
				for range 50 {
					if err := send(true); !errors.Is(err, stream.ErrFull) {
						rig.Report(t, err)
						stored.Add(1)
					}
					time.Sleep(10 * time.Millisecond)
				}
			})
		}
		clients.Wait()
		if n := stored.Load(); n < limit || n > 2*limit {
			t.Fatalf("%d jobs are stored", n)
		}
		r.fillKey("b", limit)
		r.cancel(stream.JobFilter{Key: []byte("b")}, limit)

		var passed [2]atomic.Int64
		until := time.Now().Add(time.Minute)
		for i, send := range enqueue {
			clients.Go(func() {
				for time.Now().Before(until) {
					rig.Report(t, send(false))
					passed[i].Add(1)
				}
			})
			kit.Advance(30 * time.Millisecond)
		}
		for time.Now().Before(until) {
			r.ok(q.Accept(r.ctx, kit.Must(q.Receive(r.ctx, 1))(t)...))
			kit.Advance(time.Second)
		}
		first, second := passed[0].Load(), passed[1].Load()
		r.cancel(stream.JobFilter{All: true}, int(r.metrics().Ready))
		clients.Wait()
		if min(first, second) < 10 {
			t.Errorf("the clients have got room for %d and %d jobs", first, second)
		}
	})
}

// A call in the engine's process hears of a key's room first. A client that waits gets some too.
func TestClientWaitsForAKeyBesideTheEngine(t *testing.T) {
	withRunnelRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 1})
		r.fillKey("a", 1)
		ctx, cancel := context.WithCancel(r.ctx)
		defer cancel()
		inEngine := r.producer()
		inBackground(func() (err error) {
			for err == nil {
				_, err = inEngine.ProduceSync(ctx, keyed("a", "a"))
			}
			return err
		})
		call := r.sendInBackground(ctx, r.manual(stream.ProducerConfig{}), keyed("a", "a"))
		for range 2 {
			kit.Advance(1050 * time.Millisecond)
			r.ok(q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)...))
		}
		r.ok(kit.Receive(t, time.Second, "the client's call", call))
	})
}

// Calls that wait for their keys do not read the records of an open transaction again and again.
func TestWaitingKeysBesideAnOpenTransaction(t *testing.T) {
	withEngineRig(t, countsMemory, 0, func(t *testing.T, r *queueRig) {
		r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 1})
		ctx, cancel := context.WithCancel(r.ctx)
		defer cancel()
		p := r.manual(stream.ProducerConfig{})
		for i := range 50 {
			kit.Must(p.ProduceSync(ctx, keyed(fmt.Sprint("full", i), "")))(t)
			r.sendInBackground(ctx, p, keyed(fmt.Sprint("full", i), ""))
		}
		var records []stream.Record
		for i := range 10_000 {
			records = append(records, *keyed(fmt.Sprint(i), ""))
		}
		tx := rig.Begin(t, r.manual(stream.ProducerConfig{TransactionalID: "t"}))
		kit.Must(tx.ProduceAll(ctx, records, nil))(t)
		kit.Advance(time.Second)
		if bytes := kit.Allocated(func() { kit.Advance(5 * time.Second) }); bytes > 10<<20 {
			t.Errorf("5 s of waiting allocate %d bytes", bytes)
		}
		r.fillKey("9999", 0)
		r.ok(tx.Abort(ctx))
		r.fillKey("9999", 1)
	})
}
