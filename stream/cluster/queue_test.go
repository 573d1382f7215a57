package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// withQueues runs a scenario on the backends that have queues. Topic t exists, and the queue's name is new.
func withQueues(t *testing.T, s func(t *testing.T, c stream.Client, cfg stream.QueueConfig)) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 2)
		endWithoutQueues(t, c)
		s(t, c, stream.QueueConfig{
			Group: fmt.Sprint("q", time.Now().UnixNano()), Topics: []string{"t"}, MaxAttempts: 3, Lease: 15 * time.Second,
			Backoff: func(int) time.Duration { return 0 },
		})
	})
}

func receive(t *testing.T, q stream.Queue, value string, attempt int) *stream.Delivery {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	defer cancel()
	d := kit.Must(q.Receive(ctx, 1))(t)[0]
	kit.Eq(t, "delivery", []any{string(d.Value), d.Attempt}, []any{value, attempt})
	return d
}

// tryReceive returns the error of a short Receive.
func tryReceive(t *testing.T, q stream.Queue) error {
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	_, err := q.Receive(ctx, 1)
	return err
}

func requireEmpty(t *testing.T, q stream.Queue) {
	t.Helper()
	kit.ErrorOf(t, "an empty queue", tryReceive(t, q), context.DeadlineExceeded)
}

// A queue starts at the log start and skips aborted records. Acknowledgements hold for its successor, and delays are kept.
func TestQueueAnswers(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx := t.Context()
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx", Partitioner: stream.ManualPartitioner()})
		tx := kit.Must(p.Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
		kit.Check(t, tx.Abort(ctx))
		fill(t, c, tp("t", 0), 0, 3)
		q := kit.Must(c.NewQueue(ctx, cfg))(t)
		d := receive(t, q, "0", 1)
		kit.Check(t, q.Accept(ctx, d))
		kit.ErrorOf(t, "a second ack", q.Accept(ctx, d), stream.ErrLeaseLost)
		kit.Check(t, q.Reject(ctx, errBoom, receive(t, q, "1", 1)))
		d, start := receive(t, q, "2", 1), time.Now()
		kit.Check(t, q.Release(ctx, time.Second, d))
		receive(t, q, "2", 2)
		kit.Eq(t, "delayed", time.Since(start) >= time.Second, true)
		kit.Check(t, q.Close(ctx))
		q = kit.Must(c.NewQueue(ctx, cfg))(t)
		kit.Check(t, q.Accept(ctx, receive(t, q, "2", either(c, 2, 3)))) // on Kafka, Close uses the attempt
		requireEmpty(t, q)
	})
}

// A renewed lease outlasts the broker's lock. One that is not renewed ends.
func TestQueueLeases(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		if on(t, "kafka") && *kafkaBrokers == 1 {
			t.Skip("waits 15 s of real time; needs -kafka 3")
		}
		fill(t, c, tp("t", 0), 0, 2)
		q := kit.Must(c.NewQueue(t.Context(), cfg))(t)
		kept, lost := receive(t, q, "0", 1), receive(t, q, "1", 1)
		<-time.After(cfg.Lease * 2 / 3)
		kit.Check(t, q.Renew(t.Context(), kept))
		receive(t, q, "1", 2)
		requireEmpty(t, q)
		kit.ErrorOf(t, "with a lost lease", q.Accept(t.Context(), kept, lost), stream.ErrLeaseLost)
		kit.Check(t, q.Accept(t.Context(), kept))
	})
}

// Run retries errors, panics, exits and overruns up to MaxAttempts, and does not retry a rejection.
func TestQueueRun(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		fill(t, c, tp("t", 0), 0, 3)
		fill(t, c, tp("t", 1), 3, 6)
		cfg.Workers, cfg.MaxRunTime = 3, time.Second
		q := kit.Must(c.NewQueue(t.Context(), cfg))(t)
		want := strings.Fields("0.1 1.1 1.2 1.3 2.1 3.1 3.2 4.1 4.2 5.1 5.2")
		var mu sync.Mutex
		var got []string
		ctx, cancel := context.WithTimeout(t.Context(), hang)
		defer cancel()
		err := q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
			job := fmt.Sprintf("%s.%d", d.Value, d.Attempt)
			mu.Lock()
			if got = append(got, job); len(got) == len(want) {
				cancel()
			}
			mu.Unlock()
			switch job {
			case "1.1", "1.2", "1.3":
				return errBoom
			case "2.1":
				return errors.Join(stream.Reject(errBoom))
			case "3.1":
				panic(errBoom)
			case "4.1":
				runtime.Goexit()
			case "5.1":
				<-ctx.Done()
				return ctx.Err()
			}
			return nil
		})
		kit.Eq(t, "attempts", slices.Sorted(slices.Values(got)), want)
		kit.ErrorOf(t, "Run", err, context.Canceled)
		requireEmpty(t, q)
	})
}

// What a share group cannot do is an error.
func TestQueueRefusals(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx := t.Context()
		create(t, c, "dlq.t", 1)
		for _, bad := range []stream.QueueConfig{{MaxAttempts: -1}, {Lease: time.Second}, {DeadLetter: "dlq.t"}} {
			bad.Group, bad.Topics = cfg.Group, cfg.Topics
			_, err := c.NewQueue(ctx, bad)
			kit.ErrorOf(t, "NewQueue", err, either(c, nil, stream.ErrInvalidConfig))
		}
		kit.Must(c.NewQueue(ctx, cfg))(t)
		var errs []error
		for _, err := range stream.JobsOf(c, cfg.Group).List(ctx, stream.JobFilter{}) {
			errs = append(errs, err)
		}
		kit.ErrorOf(t, "List", errors.Join(errs...), either(c, nil, stream.ErrUnsupported))
		if !on(t, "kfake") {
			_, err := c.NewConsumer(ctx, stream.ConsumerConfig{Group: cfg.Group, Topics: cfg.Topics})
			kit.ErrorOf(t, "a queue's name", err, stream.ErrInconsistentProtocol)
		}
		_, err := stream.JobsOf(c, cfg.Group).RunNow(ctx, stream.JobFilter{All: true})
		kit.ErrorOf(t, "RunNow", err, either(c, nil, stream.ErrUnsupported))
		cfg.Group = newConsumer(t, c, memberConfig()).Group().Group
		_, err = c.NewQueue(ctx, cfg)
		kit.ErrorOf(t, "a group's name", err, stream.ErrInconsistentProtocol)
	})
}

// Kafka copies a dead record, with its value, to a topic that has the right name and setting.
func TestQueueDeadLetter(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		endWithoutQueues(t, c)
		enabling := connect(t, kafka.Addrs,
			cluster.Options{TopicDefaults: map[string]string{"errors.deadletterqueue.group.enable": "true"}, ShareGroups: true})
		create(t, enabling, "dead", 1)
		create(t, enabling, "dlq.t", 1)
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 1)
		cfg := stream.QueueConfig{Group: fmt.Sprint("q", time.Now().UnixNano()), Topics: []string{"t"}, DeadLetter: "dead"}
		_, err := c.NewQueue(t.Context(), cfg)
		kit.ErrorOf(t, "without the prefix", err, stream.ErrInvalidConfig)
		cfg.DeadLetter = "dlq.t"
		q := kit.Must(c.NewQueue(t.Context(), cfg))(t)
		kit.Check(t, q.Reject(t.Context(), nil, receive(t, q, "0", 1)))
		co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"dlq.t"}, Reset: stream.ResetEarliest})
		kit.Eq(t, "copies", values(gather(t, co, 1)), numbers(0, 1))

		create(t, enabling, "dlq.u", 1)
		kit.Must(c.NewQueue(t.Context(), stream.QueueConfig{Group: cfg.Group, Topics: []string{"dlq.u"}}))(t)
		cfg.DeadLetter = "dlq.u"
		_, err = c.NewQueue(t.Context(), cfg)
		kit.ErrorOf(t, "a loop", err, stream.ErrInvalidConfig)
	})
}

// On Kafka a delayed record holds up its partition after 2000 offsets. Receive, the logger and Explain say so.
func TestQueueWindow(t *testing.T) {
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*hang)
		defer cancel()
		var log kit.Log
		c := connect(t, kafka.Addrs, cluster.Options{Logger: log.Logger(), ShareGroups: true})
		create(t, c, "t", 1)
		endWithoutQueues(t, c)
		for i := 0; i < 3000; i += 500 {
			fill(t, c, tp("t", 0), i, i+500)
		}
		cfg := stream.QueueConfig{Group: fmt.Sprint("q", time.Now().UnixNano()), Topics: []string{"t"}}
		q := kit.Must(c.NewQueue(ctx, cfg))(t)
		kit.Check(t, q.Release(ctx, time.Hour, receive(t, q, "0", 1)))
		for n := 1; n < 2000; {
			ds := kit.Must(q.Receive(ctx, 2000-n))(t)
			kit.Check(t, q.Accept(ctx, ds...))
			n += len(ds)
		}
		const want = "offsets from 2000 wait until offset 0 is finished"
		requireExplained(t, c, cfg.Group, tp("t", 0), want)
		kit.Await(t, hang, "the cause is named", func() bool {
			return strings.Contains(fmt.Sprint(tryReceive(t, q)), want) && log.Count(want) > 0
		})
	})
}

// A free worker gets the records of all partitions, also of later ones, though another Queue value takes none. A
// partition with a backlog starves no other.
func TestQueueReachesAllPartitions(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx, cancel := context.WithTimeout(t.Context(), hang)
		defer cancel()
		cfg.Topics = []string{"t", "later"}
		kit.Must(c.NewQueue(ctx, cfg))(t)
		q := kit.Must(c.NewQueue(ctx, cfg))(t)
		reach := func(each int, tps ...stream.TopicPartition) {
			for _, at := range tps {
				fill(t, c, at, 0, each)
			}
			for seen := map[stream.TopicPartition]int{}; len(seen) < len(tps); {
				ds, err := q.Receive(ctx, 1)
				if err != nil {
					t.Fatalf("got %v of %v: %v", seen, tps, err)
				}
				d := ds[0]
				kit.Check(t, q.Accept(ctx, d))
				if seen[tp(d.Topic, d.Partition)]++; each > 1 && seen[tp(d.Topic, d.Partition)] == each {
					t.Fatalf("a partition starves: %v", seen)
				}
				<-time.After(5 * time.Millisecond)
			}
		}
		reach(1, tp("t", 0), tp("t", 1))
		create(t, c, "later", 2)
		reach(1, tp("later", 0), tp("later", 1))
		reach(500, tp("t", 0), tp("t", 1), tp("later", 0), tp("later", 1))
	})
}
