package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// unsupportedOnClusters fails the test unless err is nil on an engine, and otherwise ErrUnsupported with the cause.
func unsupportedOnClusters(t *testing.T, c stream.Client, cause string, err error) {
	t.Helper()
	kit.ErrorOf(t, cause, err, either(c, nil, stream.ErrUnsupported))
	if err != nil && !strings.Contains(err.Error(), cause) {
		t.Fatalf("%v does not name %s", err, cause)
	}
}

// runInBackground runs a handler until the test ends.
func runInBackground(t *testing.T, q stream.Queue, handler func(context.Context, *stream.Delivery) error) {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = q.Run(t.Context(), handler)
	}()
	t.Cleanup(func() { <-ended })
}

// headerAdder is an interceptor that gives each record a header.
type headerAdder struct{ header stream.Header }

func (a headerAdder) OnSend(r *stream.Record)               { r.Headers = []stream.Header{a.header} }
func (headerAdder) OnAcknowledgement(stream.Receipt, error) {}

// No way of producing brings a due time or an id to a cluster, whose queues would ignore it.
func TestQueueHeadersAreRefused(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		create(t, c, "t", 1)
		plain := newProducer(t, c, stream.ProducerConfig{})
		named := newProducer(t, c, stream.ProducerConfig{Name: "jobs"})
		transactional := newProducer(t, c, stream.ProducerConfig{TransactionalID: "jobs"})
		for _, h := range []stream.Header{stream.NotBefore(time.Now()), stream.JobID("a")} {
			r := stream.Record{Topic: "t", Headers: []stream.Header{{Key: "other"}, h}}
			tx := kit.Must(transactional.Begin(ctx))(t)
			for _, s := range []stream.Sender{plain, named, tx} {
				_, err := s.ProduceSync(ctx, &r)
				unsupportedOnClusters(t, c, h.Key, err)
			}
			_, err := plain.ProduceAll(ctx, []stream.Record{r}, nil)
			unsupportedOnClusters(t, c, h.Key, err)
			kit.Eq(t, "committed", tx.Commit(ctx) == nil, either(c, true, false))
			_ = tx.Abort(ctx)

			result := make(chan error, 1)
			adding := newProducer(t, c, stream.ProducerConfig{Interceptors: []stream.ProducerInterceptor{headerAdder{h}}})
			adding.Produce(ctx, &stream.Record{Topic: "t"}, func(_ stream.Receipt, err error) { result <- err })
			unsupportedOnClusters(t, c, h.Key, <-result)
		}
		kit.Eq(t, "records", len(drain(t, c, stream.ReadUncommitted, tp("t", 0))), either(c, 10, 0))
	})
}

// NewQueue names each setting that a share group cannot keep.
func TestQueueSettingsAreRefused(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		for field, bad := range map[string]stream.QueueConfig{
			"PerKey": {PerKey: 1}, "DedupWindow": {DedupWindow: time.Hour}, "KeepDead": {KeepDead: time.Hour},
			"Prioritize": {Prioritize: true},
		} {
			bad.Group, bad.Topics = cfg.Group, cfg.Topics
			_, err := c.NewQueue(t.Context(), bad)
			unsupportedOnClusters(t, c, field, err)
		}
	})
}

// A new queue starts at its FromGroup's offsets, and only a new one.
func TestQueueFromGroup(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx := t.Context()
		fill(t, c, tp("t", 0), 0, 4)
		cfg.FromGroup = cfg.Group + "-before"
		kit.Check(t, c.Admin().SetOffsets(ctx, cfg.FromGroup, stream.Offsets{tp("t", 0): {Offset: 2}}))
		for _, want := range numbers(2, 4) {
			q := kit.Must(c.NewQueue(ctx, cfg))(t)
			kit.Check(t, q.Accept(ctx, receive(t, q, want, 1)))
			kit.Check(t, q.Close(ctx))
		}
		cfg.Group = cfg.FromGroup
		_, err := c.NewQueue(ctx, cfg)
		unsupportedOnClusters(t, c, "FromGroup", err)
	})
}

// Receive keeps the rate, and leaves to other members the records that it cannot start soon.
func TestQueueRateOfReceive(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx, cancel := context.WithTimeout(t.Context(), hang)
		defer cancel()
		fill(t, c, tp("t", 0), 0, 3)
		other := kit.Must(c.NewQueue(ctx, cfg))(t)
		cfg.Rate = 1.0 / 3600
		slow := kit.Must(c.NewQueue(ctx, cfg))(t)
		kit.Eq(t, "deliveries", len(kit.Must(slow.Receive(ctx, 10))(t)), 1)
		requireEmpty(t, slow)
		receive(t, other, "1", 1)
	})
}

// The workers of Run share the rate.
func TestQueueRateOfRun(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		const jobs, interval = 20, 50 * time.Millisecond
		fill(t, c, tp("t", 0), 0, jobs)
		cfg.Workers, cfg.Rate = 4, 1/interval.Seconds()
		starts := make(chan time.Time, jobs)
		runInBackground(t, kit.Must(c.NewQueue(t.Context(), cfg))(t), func(_ context.Context, d *stream.Delivery) error {
			starts <- d.Deadline // the start plus MaxRunTime, however late the handler runs
			return nil
		})
		first, last := time.Time{}, time.Time{}
		for range jobs {
			start := <-starts
			if first.IsZero() || start.Before(first) {
				first = start
			}
			if start.After(last) {
				last = start
			}
		}
		took, even := last.Sub(first), (jobs-1)*interval
		if took < even-time.Millisecond || took > 2*even && !on(t, "kafka") {
			t.Fatalf("the starts took %v, want %v", took, even)
		}
	})
}

// RetryAfter and Snooze replace the backoff. Only on a cluster does a snooze use an attempt.
func TestQueueDelaysOfAHandler(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		fill(t, c, tp("t", 0), 0, 1)
		answers := make(chan error, 3)
		answers <- stream.Snooze(time.Second)
		answers <- stream.RetryAfter(time.Second, errBoom)
		answers <- nil
		attempts := make(chan *stream.Delivery, 3)
		runInBackground(t, kit.Must(c.NewQueue(t.Context(), cfg))(t), func(_ context.Context, d *stream.Delivery) error {
			attempts <- new(*d)
			return <-answers
		})
		a, b, last := <-attempts, <-attempts, <-attempts
		kit.Eq(t, "attempts", fmt.Sprint(a.Attempt, b.Attempt, last.Attempt), either(c, "1 1 2", "1 2 3"))
		kit.Eq(t, "delayed", min(b.Deadline.Sub(a.Deadline), last.Deadline.Sub(b.Deadline)) >= time.Second, true)
		m := c.Metrics().Queues[cfg.Group]
		kit.Eq(t, "snoozed and released", []int64{m.Snoozed, m.Released}, []int64{1, 1})
	})
}

// A handler that overruns is reported, keeps its record, and its late success counts.
func TestQueueOverrun(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		fill(t, c, tp("t", 0), 0, 1)
		cfg.Workers, cfg.MaxRunTime = 2, time.Second
		q := kit.Must(c.NewQueue(t.Context(), cfg))(t)
		proceed := make(chan struct{})
		runInBackground(t, q, func(ctx context.Context, _ *stream.Delivery) error {
			<-ctx.Done()
			select {
			case <-proceed:
			case <-t.Context().Done():
			}
			return nil
		})
		metrics := func() stream.QueueMetrics { return c.Metrics().Queues[cfg.Group] }
		kit.Await(t, hang, "the handler is reported", func() bool { return metrics().Overrunning == 1 })
		requireExplained(t, c, cfg.Group, tp("t", 0), "longer than MaxRunTime")
		requireEmpty(t, q)
		close(proceed)
		kit.Await(t, hang, "the job is accepted", func() bool { return metrics().Accepted == 1 })
		m := metrics()
		kit.Eq(t, "counts", []int64{m.Delivered, m.Overruns, m.Overrunning, m.Expired}, []int64{1, 1, 0, 0})
	})
}

// A queue that has lost a topic has forgotten what it had finished there.
func TestQueueRemovesATopic(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx := t.Context()
		create(t, c, "never", 1)
		fill(t, c, tp("t", 0), 0, 1)
		q := kit.Must(c.NewQueue(ctx, cfg))(t)
		kit.Check(t, q.Accept(ctx, receive(t, q, "0", 1)))
		kit.ErrorOf(t, "while it is open", c.Admin().DeleteOffsets(ctx, cfg.Group, tp("t", 0)), stream.ErrGroupSubscribed)
		kit.Check(t, q.Close(ctx))
		kit.Check(t, c.Admin().DeleteOffsets(ctx, cfg.Group, tp("t", 0), tp("never", 0)))
		receive(t, kit.Must(c.NewQueue(ctx, cfg))(t), "0", 1)
	})
}

// Errors about a queue match the kinds of a group, and call it a queue.
func TestQueueErrorsSayQueue(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx, admin, name := t.Context(), c.Admin(), cfg.Group
		fill(t, c, tp("t", 0), 0, 1)
		receive(t, kit.Must(c.NewQueue(ctx, cfg))(t), "0", 1)
		check := func(err, kind error) {
			t.Helper()
			if !errors.Is(err, kind) || !strings.Contains(err.Error(), "queue") || strings.Contains(err.Error(), "group") {
				t.Errorf("got %v, want an error about a queue that matches %q", err, kind)
			}
		}
		check(admin.DeleteGroup(ctx, name), stream.ErrGroupNotEmpty)
		check(admin.SetOffsets(ctx, name, stream.Offsets{tp("t", 0): {}}), stream.ErrGroupNotEmpty)
		_, err := admin.ResetOffsets(ctx, name, stream.ToStart())
		check(err, stream.ErrGroupNotEmpty)
		check(admin.DeleteOffsets(ctx, name, tp("t", 0)), stream.ErrGroupSubscribed)
		_, err = c.NewQueue(ctx, stream.QueueConfig{Topics: cfg.Topics})
		check(err, stream.ErrInvalidGroup)
		if eng, ok := c.(*stream.Engine); ok {
			check(eng.Jobs("missing").Pause(ctx), stream.ErrUnknownGroup)
		}
	})
}

// The client logs a missing topic, a change to an open queue, and only those handlers that ignore MaxRunTime.
func TestQueueWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		var log kit.Log
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial, Logger: log.Logger(), ShareGroups: true})
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		cfg := stream.QueueConfig{Group: "q", Topics: []string{"t", "missing"}, Workers: 2, MaxRunTime: time.Second}
		runInBackground(t, kit.Must(c.NewQueue(t.Context(), cfg))(t), func(ctx context.Context, d *stream.Delivery) error {
			<-ctx.Done()
			time.Sleep(20*time.Millisecond + time.Duration(d.Offset)*2*time.Second)
			return nil
		})
		time.Sleep(time.Minute)
		cfg.Topics = []string{"t"}
		kit.Must(c.NewQueue(t.Context(), cfg))(t)
		cfg.MaxAttempts = 3
		kit.Must(c.NewQueue(t.Context(), cfg))(t)
		time.Sleep(time.Second)

		for _, text := range []string{
			"does not exist", "topic=missing", "has not returned", "offset=1", "has changed", "MaxAttempts from 10 to 3",
		} {
			kit.Eq(t, "lines with "+text, log.Count(text), 1)
		}
	})
}
