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
	"github.com/runnelmq/runnel/stream/streamtest"
)

// These are the tests of MaxOpenJobsPerKey, and of how a queue names its busiest keys.

func keyed(key, value string, headers ...stream.Header) *stream.Record {
	return &stream.Record{Topic: "jobs", Key: []byte(key), Value: []byte(value), Headers: headers}
}

// fillKey enqueues jobs of a key until one is refused, and requires how many fit. It returns the refusal.
func (r *queueRig) fillKey(key string, want int) *stream.FullError {
	r.t.Helper()
	kit.Advance(untilBoundsAreKnown)
	p := r.failing()
	defer p.Close(r.ctx)
	for stored := range want + 1 {
		if _, err := r.jobsOf("q").Enqueue(r.ctx, p, keyed(key, key)); err != nil {
			kit.Eq(r.t, "jobs that fit", stored, want)
			return r.asFull(err)
		}
	}
	r.t.Fatalf("key %q takes more than %d jobs", key, want)
	return nil
}

// The bound counts a key's jobs that are neither finished nor dead, with or without PerKey. It can be changed, and is stored.
func TestMaxOpenJobsPerKey(t *testing.T) {
	kit.Slow(t)
	for _, perKey := range []int{0, 2} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			config := stream.QueueConfig{MaxOpenJobsPerKey: 4, PerKey: perKey, Lease: time.Hour}
			q := r.queue(config)
			p := r.failing()
			kit.Must(p.ProduceSync(r.ctx, keyed("a", "later", stream.NotBefore(time.Now().Add(time.Hour)))))(t)
			full := r.fillKey("a", 3)
			kit.Eq(t, "refusal", *full, stream.FullError{Bound: "MaxOpenJobsPerKey", Limit: 4, Reader: "q", Key: "a", RetryAfter: time.Second})
			kit.Contains(t, full.Error(), "full for the job's key", "MaxOpenJobsPerKey, 4")
			r.explains(`keys with the most open jobs: "a" (4, full under MaxOpenJobsPerKey)`)

			ds := r.receive(q, 2, "a#1 a#1")
			r.fillKey("b", 4)
			for range 5 {
				kit.Must(p.ProduceSync(r.ctx, &stream.Record{Topic: "jobs"}))(t)
			}
			r.ok(q.Reject(r.ctx, errors.New("no"), ds[0]))
			r.fillKey("a", 1)
			r.runNow(stream.JobFilter{States: []stream.JobState{stream.JobDead}}, 1)
			r.ok(q.Accept(r.ctx, ds[1]))
			r.fillKey("a", 0)
			r.cancel(stream.JobFilter{Key: []byte("b")}, 4)
			r.fillKey("b", 4)
			r.fillKey("b", 0)
			if refused := r.metrics().Refused; refused < 5 { // a client reports its last refusal with its next call
				t.Errorf("%d refusals are counted", refused)
			}

			config.MaxOpenJobsPerKey = 6
			r.queue(config)
			r.fillKey("a", 0)
			r.ok(q.Close(r.ctx))
			r.fillKey("a", 2)
			r.restart()
			kit.Eq(t, "limit after a restart", r.fillKey("b", 2).Limit, 6)
			r.queue(stream.QueueConfig{})
			kit.Advance(untilBoundsAreKnown)
			kit.Must(r.failing().ProduceSync(r.ctx, keyed("b", "b")))(t)
		})
	}
}

// A key's jobs count in all partitions and topics, also those from before the bound, and a duplicate does not count.
func TestKeyBoundCountsTheWholeQueue(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "urgent", 2)
		config := stream.QueueConfig{Topics: []string{"jobs", "urgent"}}
		r.queue(config)
		p := r.failing()
		for _, to := range []stream.TopicPartition{rig.TP("jobs", 0), rig.TP("urgent", 0), rig.TP("urgent", 1)} {
			for _, key := range []string{"a", "b"} {
				kit.Must(p.ProduceSync(r.ctx, &stream.Record{Topic: to.Topic, Partition: to.Partition, Key: []byte(key)}))(t)
			}
		}
		kit.Advance(untilBoundsAreKnown)
		config.MaxOpenJobsPerKey = 5
		r.queue(config)
		for range 10 {
			kit.Must(p.ProduceSync(r.ctx, keyed("a", "same", stream.JobID("id"))))(t)
		}
		r.fillKey("a", 1)
		r.fillKey("b", 2)
	})
}

// Calls that wait for one key get its room in order. They take none of the queue's, and delay no other key of their producer.
func TestCallsThatWaitForAKey(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 1, MaxOpenJobs: 3, Lease: time.Hour})
		p := r.manual(stream.ProducerConfig{})
		kit.Must(p.ProduceSync(r.ctx, keyed("a", "a0")))(t)
		var waiting []<-chan error
		for i := range 3 {
			waiting = append(waiting, r.sendInBackground(r.ctx, p, keyed("a", fmt.Sprint("a", i+1))))
			kit.Advance(untilBoundsAreKnown)
		}
		brief, cancel := context.WithTimeout(r.ctx, 20*time.Second)
		defer cancel()
		_, err := p.ProduceSync(brief, keyed("a", "late"))
		kit.Is(t, err, stream.ErrFull, context.DeadlineExceeded)
		kit.Eq(t, "key", r.asFull(err).Key, "a")
		if r.worker == nil {
			kit.Eq(t, "calls that wait", r.metrics().Blocked, 3)
		}

		for _, key := range []string{"b", "c"} {
			r.ok(kit.Receive(t, 50*time.Millisecond, "another key", r.sendInBackground(r.ctx, p, keyed(key, key))))
		}
		ds := r.receive(q, 3, "a0#1 b#1 c#1")
		for i, call := range waiting {
			r.ok(q.Accept(r.ctx, ds...))
			r.ok(kit.Receive(t, 300*time.Millisecond, "the next call", call))
			ds = r.receive(q, 3, fmt.Sprintf("a%d#1", i+1))
		}
	})
}

// Concurrent calls do not exceed the bound, and neither do records that are still in the producer's buffer.
func TestKeyBoundIsExactInOneClient(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 7})
		p := r.manual(stream.ProducerConfig{FailWhenFull: true, Linger: 3 * time.Second})
		var stored atomic.Int64
		var calls sync.WaitGroup
		for range 4 {
			calls.Go(func() {
				for range 20 {
					p.Produce(r.ctx, keyed("a", ""), func(_ stream.Receipt, err error) {
						if err == nil {
							stored.Add(1)
						}
					})
					time.Sleep(300 * time.Millisecond)
				}
			})
		}
		calls.Wait()
		_ = p.Flush(r.ctx) // it may report the refusals
		kit.Eq(t, "stored", stored.Load(), 7)
	})
}

// A call or a transaction is checked once for each key. A transaction waits for a key only before it holds up the queue.
func TestKeyBoundInCallsAndTransactions(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 1})
		r.fillKey("a", 1)
		records := []stream.Record{*keyed("b", "b"), *keyed("a", "a"), *keyed("b", "b"), *keyed("a", "a")}
		results, _ := r.failing().ProduceAll(r.ctx, records, nil)
		r.ok(errors.Join(results[0].Err, results[2].Err))
		kit.Eq(t, "keys", r.asFull(results[1].Err).Key+r.asFull(results[3].Err).Key, "aa")

		p := r.manual(stream.ProducerConfig{TransactionalID: "t"})
		tx := rig.Begin(t, p)
		for range 2 {
			kit.Must(tx.ProduceSync(r.ctx, keyed("c", "c")))(t)
		}
		r.asFull(kit.Receive(t, time.Second, "the transaction", r.sendInBackground(r.ctx, tx, keyed("a", "a"))))
		r.ok(tx.Abort(r.ctx))
		r.fillKey("c", 1)

		tx = rig.Begin(t, p)
		waiting := r.sendInBackground(r.ctx, tx, keyed("a", "a"))
		kit.Advance(5 * time.Second)
		r.ok(q.Accept(r.ctx, r.receive(q, 1, "a#1")...))
		r.ok(errors.Join(kit.Receive(t, time.Second, "the transaction", waiting), tx.Commit(r.ctx)))
		r.fillKey("a", 0)
	})
}

// A handler's jobs and those of Process pass the bound, and count.
func TestKeyBoundLetsAcceptedWorkPass(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 1})
		r.fillKey("a", 1)
		p, later := r.failing(), stream.NotBefore(time.Now().Add(time.Hour))
		stop := r.run(q, func(ctx context.Context, d *stream.Delivery) error {
			kit.Must(p.ProduceSync(ctx, keyed("a", "sent", later)))(t)
			return d.Finish(ctx, nil, *keyed("a", "next", later))
		})
		defer stop()

		rig.Create(t, r.direct(), "events", 1)
		streamtest.Produce(t, r.direct(), "events", "a", "b")
		config := stream.ProcessConfig{
			Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"events"}, Reset: stream.ResetEarliest},
			Producer: stream.ProducerConfig{TransactionalID: "g"},
		}
		defer streamtest.Go(t, func(ctx context.Context) error {
			return r.client().Process(ctx, config, func(ctx context.Context, out stream.Txn, in []stream.Record) error {
				for _, event := range in {
					out.Produce(ctx, keyed(string(event.Value), "", later), nil)
				}
				return nil
			})
		})()
		kit.Advance(20 * time.Second)
		r.explains(`"a" (3, full under`)
		r.fillKey("a", 0)
		r.fillKey("b", 0)
	})
}

// The jobs of an open transaction take their key's room until it aborts.
func TestKeyBoundCountsOpenTransactions(t *testing.T) {
	withRunnelRig(t, seesPastTxns, 0, func(t *testing.T, r *queueRig) {
		r.queue(stream.QueueConfig{MaxOpenJobsPerKey: 3})
		tx := rig.Begin(t, r.manual(stream.ProducerConfig{TransactionalID: "t"}))
		kit.Must(tx.ProduceAll(r.ctx, []stream.Record{*keyed("a", ""), *keyed("a", "")}, nil))(t)
		r.fillKey("a", 1)
		r.ok(tx.Abort(r.ctx))
		r.fillKey("a", 2)
	})
}

// The count is right after a crash behind a large backlog, of which the queue has read only a part, in a backup, and after a rewind.
func TestKeyBoundBehindABacklog(t *testing.T) {
	const backlog, limit = 12_000, 6001
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxOpenJobsPerKey: limit})
		var records []stream.Record
		for i := range backlog / 4 {
			records = append(records, *keyed("a", "a"), *keyed(fmt.Sprint(i), "other"))
		}
		kit.Must(r.failing().ProduceAll(r.ctx, records, nil))(t)
		r.ok(q.Accept(r.ctx, r.receive(q, 1, "a#1")...))
		r.ok(q.Close(r.ctx))
		kit.Must(r.failing().ProduceAll(r.ctx, records, nil))(t)
		r.powerCut()
		r.ok(r.eng.Backup(r.ctx, "/backup"))
		r.fillKey("a", 2)
		r.ok(r.eng.Close())
		r.eng = kit.Must(stream.Open("/backup", &r.o))(t)
		r.fillKey("a", 2)

		r.ok(r.admin().SetOffsets(r.ctx, "q", stream.Offsets{rig.TP("jobs", 0): {Offset: 4}}))
		r.fillKey("a", 1)
		r.ok(r.admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.TP("jobs", 0): 10}))
		r.fillKey("a", 3)
	})
}

// With no option for keys, a full queue names the key that has most of its jobs, in FullError.Key and as text in Explain.
func TestFullQueueNamesItsMainKey(t *testing.T) {
	const key, quoted = "a\x1b[2J", `"a\x1b[2J"`
	for _, perKey := range []int{0, 1} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			r.queue(stream.QueueConfig{MaxOpenJobs: 8, PerKey: perKey})
			p := r.failing()
			for _, key := range []string{"b", key, "c", key, key, "b", key, key} {
				kit.Must(p.ProduceSync(r.ctx, keyed(key, "")))(t)
			}
			full := r.fillKey("d", 0)
			kit.Eq(t, "bound and key", full.Bound+" "+full.Key, "MaxOpenJobs "+key)
			hint := "most of its open jobs have the same key, and MaxOpenJobsPerKey limits"
			kit.Contains(t, full.Error(), hint)
			r.explains(hint, "keys with the most open jobs: "+quoted+` (5), "b" (2)`)

			r.cancel(stream.JobFilter{Key: []byte(key)}, 5)
			kit.Advance(untilBoundsAreKnown)
			full = r.fillKey("d", 5)
			kit.Eq(t, "key", full.Key, "d")
			r.cancel(stream.JobFilter{Key: []byte("c")}, 1)
			r.cancel(stream.JobFilter{Key: []byte("d")}, 5)
			kit.Advance(untilBoundsAreKnown)
			kit.Must(p.ProduceAll(r.ctx, []stream.Record{*keyed("e", ""), *keyed("e", "")}, nil))(t)
			full = r.fillKey("d", 4)
			kit.Eq(t, "a key with half of the jobs is named", strings.Contains(full.Error(), "key"), false)
		})
	}
}

// Among more keys than it has counters, Explain still finds the busiest, in records that the queue has not read.
func TestBusiestKeyAmongMany(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.queue(stream.QueueConfig{PerKey: 1}).Close(r.ctx))
		var records []stream.Record
		for i := range 20_000 {
			records = append(records, *keyed(fmt.Sprint(i), ""))
			if i%20 == 0 {
				records = append(records, *keyed("busy", ""))
			}
		}
		kit.Must(r.failing().ProduceAll(r.ctx, records, nil))(t)
		r.explains(`keys with the most open jobs: "busy" (at least 996)`)
	})
}
