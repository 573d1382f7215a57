package cluster_test

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// onBothClients runs a scenario in virtual time on the engine and on a cluster. Topic t has one partition, with the
// records "0" and "1".
func onBothClients(t *testing.T, s func(t *testing.T, c stream.Client, log *kit.Log)) {
	run := func(t *testing.T, open func(*slog.Logger) stream.Client) {
		log := &kit.Log{}
		c := open(log.Logger())
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		s(t, c, log)
	}
	t.Run("engine", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			run(t, func(logger *slog.Logger) stream.Client {
				return streamtest.New(t, streamtest.WithOptions(stream.Options{Logger: logger}))
			})
		})
	})
	t.Run("cluster", func(t *testing.T) {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
			run(t, func(logger *slog.Logger) stream.Client {
				return connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, Logger: logger, ShareGroups: true})
			})
		}, kfake.BrokerConfigs(map[string]string{"group.share.delivery.count.limit": "10"})) // it ignores the group's
	})
}

// timeline notes events, each with the time since the one before.
type timeline struct {
	precision time.Duration // times are rounded down to it, which hides the engine's tick and the waits of requests
	last      time.Time
	events    []string
}

func (l *timeline) note(event string) {
	if !l.last.IsZero() {
		event = fmt.Sprintf("+%v %s", time.Since(l.last).Truncate(l.precision), event)
	}
	l.last = time.Now()
	l.events = append(l.events, event)
}

// Both clients retry after the same delays, and stop after the same drain.
func TestClientsRetryBackOffAndStopAlike(t *testing.T) {
	t.Run("Process", func(t *testing.T) { onBothClients(t, processRetriesAndStops) })
	t.Run("Run", func(t *testing.T) { onBothClients(t, handlerRetriesAndStops) })
}

func processRetriesAndStops(t *testing.T, c stream.Client, log *kit.Log) {
	ctx, stop := context.WithTimeout(t.Context(), hang)
	defer stop()
	seen := timeline{precision: 100 * time.Millisecond}
	calls := 0
	err := c.Process(ctx, stream.ProcessConfig{
		Producer:   stream.ProducerConfig{TransactionalID: "alike"},
		Consumer:   stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest},
		MaxRecords: 1, DrainTimeout: 3 * time.Second,
	}, func(ctx context.Context, _ stream.Txn, rs []stream.Record) error {
		seen.note("record " + string(rs[0].Value))
		calls++
		switch calls {
		case 7: // a success, which starts the backoff over
			return nil
		case 9:
			stop()
			<-ctx.Done()
			seen.note("context ends")
			return ctx.Err()
		}
		return stream.ErrTimeout
	})
	seen.note("returns")

	kit.ErrorOf(t, "Process", err, context.Canceled)
	kit.ErrorOf(t, "Process", err, stream.ErrTimeout)
	kit.Eq(t, "timeline", seen.events, []string{
		"record 0", "+100ms record 0", "+200ms record 0", "+400ms record 0", "+800ms record 0", "+1s record 0",
		"+1s record 0", "+0s record 1", "+100ms record 1", "+3s context ends", "+0s returns",
	})
	kit.Eq(t, "warnings", log.Count("will retry in a new transaction"), 7)
}

// panickingError is an error whose text cannot be read.
type panickingError struct{}

func (panickingError) Error() string { panic("no text") }

func handlerRetriesAndStops(t *testing.T, c stream.Client, log *kit.Log) {
	ctx, stop := context.WithTimeout(t.Context(), hang)
	defer stop()
	q := kit.Must(c.NewQueue(ctx, stream.QueueConfig{
		Group: "q", Topics: []string{"t"}, MaxRunTime: 20 * time.Second, DrainTimeout: 3 * time.Second,
		Backoff: func(attempt int) time.Duration { return time.Duration(attempt) * time.Second },
	}))(t)

	seen := timeline{precision: time.Second} // a cluster's queue looks for due records at intervals
	events := make(chan string)
	stuck := make(chan struct{})
	defer close(stuck)
	go func() {
		err := q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
			if string(d.Value) == "1" {
				return stream.Reject(errBoom)
			}
			events <- fmt.Sprint("attempt ", d.Attempt)
			switch d.Attempt {
			case 1:
				return errBoom
			case 2:
				panic(errBoom)
			case 3:
				runtime.Goexit()
			case 4:
				return panickingError{}
			case 5: // the backoff begins when the handler returns, and not at MaxRunTime
				<-ctx.Done()
				events <- "context ends"
				<-time.After(2 * time.Second)
				return errBoom
			}
			stop()
			<-ctx.Done()
			events <- "context ends"
			<-stuck
			return nil
		})
		events <- fmt.Sprint("returns ", err)
		close(events)
	}()
	for event := range events {
		seen.note(event)
	}

	kit.Eq(t, "timeline", seen.events, []string{
		"attempt 1", "+1s attempt 2", "+2s attempt 3", "+3s attempt 4", "+4s attempt 5", "+20s context ends",
		"+7s attempt 6", "+3s context ends", "+0s returns context canceled",
	})
	kit.Eq(t, "logged panics", log.Count("queue handler panicked or exited"), 3)
	receive(t, q, "0", either(c, 6, 7)) // on a cluster, the stop uses the attempt
}

// A producer warns once of a Record.Partition that it does not follow, unless the record is a forwarded one.
func TestClientsWarnOfAnIgnoredPartition(t *testing.T) {
	onBothClients(t, func(t *testing.T, c stream.Client, log *kit.Log) {
		const warning = "Record.Partition is ignored"
		ctx := t.Context()
		create(t, c, "wide", 3)
		fill(t, c, tp("wide", 2), 0, 2)
		kit.Eq(t, "warnings with ManualPartitioner", log.Count(warning), 0)

		p := newProducer(t, c, stream.ProducerConfig{})
		for _, r := range drain(t, c, stream.ReadUncommitted, tp("wide", 2)) {
			r.Topic = "t"
			kit.Must(p.ProduceSync(ctx, &r))(t)
		}
		kit.Eq(t, "warnings for forwarded records", log.Count(warning), 0)

		r := stream.Record{Topic: "t", Partition: 2}
		for range 2 {
			receipt := kit.Must(p.ProduceSync(ctx, &r))(t)
			kit.Eq(t, "partition", receipt.Partition, 0)
		}
		kit.Eq(t, "warnings after ProduceSync", log.Count(warning), 1)
		kit.Must(newProducer(t, c, stream.ProducerConfig{}).ProduceAll(ctx, []stream.Record{{Topic: "t"}, r}, nil))(t)
		kit.Eq(t, "warnings after ProduceAll", log.Count(warning), 2)
		newProducer(t, c, stream.ProducerConfig{}).Produce(ctx, &r, nil)
		kit.Eq(t, "warnings after Produce", log.Count(warning), 3)
	})
}
