package cluster_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// commitNotes is an interceptor that notes commits.
type commitNotes struct{ note func(string) }

func (commitNotes) OnConsume([]stream.Record) {}
func (n commitNotes) OnCommit(o stream.Offsets) {
	n.note(fmt.Sprint("OnCommit ", o[tp("t", 0)].Offset))
}

// Each call of the function is followed by its outcome, and each commit by OnCommit (D5).
func TestProcessReportsOutcomes(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 3)
		var notes []string
		note := func(text string) { notes = append(notes, text) }
		results := []error{nil, stream.ErrTxnAborted, nil, errBoom}
		err := c.Process(t.Context(), stream.ProcessConfig{
			Producer: stream.ProducerConfig{TransactionalID: "outcomes"},
			Consumer: stream.ConsumerConfig{
				Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest,
				Interceptors: []stream.ConsumerInterceptor{commitNotes{note}},
			},
			MaxRecords: 1,
			OnTxnEnd:   func(o stream.TxnOutcome) { note(o.String()) },
		}, func(_ context.Context, _ stream.Txn, rs []stream.Record) error {
			note("record " + string(rs[0].Value))
			result := results[0]
			results = results[1:]
			return result
		})
		kit.ErrorOf(t, "Process", err, errBoom)
		kit.Eq(t, "calls", notes, []string{
			"record 0", "OnCommit 1", "committed", "record 1", "aborted", "record 1", "OnCommit 2", "committed",
			"record 2", "aborted",
		})
	})
}

// A function that is too slow for a whole batch gets fewer records, and more again once it is quick. Each takes effect once.
func TestProcessShrinksAndGrowsItsBatches(t *testing.T) {
	kit.Slow(t)
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		const records = 200
		create(t, c, "t", 1)
		create(t, c, "out", 1)
		fill(t, c, tp("t", 0), 0, records)
		var sizes []int
		var explained string
		var cause error
		streamtest.Go(t, func(ctx context.Context) error {
			return c.Process(ctx, stream.ProcessConfig{
				Producer:   stream.ProducerConfig{TransactionalID: "slow", TransactionTimeout: 4 * time.Second},
				Consumer:   stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest},
				MaxRecords: 40,
			}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				if sizes = append(sizes, len(rs)); len(sizes) == 2 {
					explained = explanation(t, c, "g")
				}
				for _, r := range rs {
					if r.Offset < 30 && !kit.Pause(ctx, 150*time.Millisecond) {
						cause = context.Cause(ctx)
						return nil // that must not commit the rest as done
					}
					tx.Produce(ctx, &stream.Record{Topic: "out", Value: r.Value}, nil)
				}
				return nil
			})
		})
		streamtest.WaitCaughtUp(t, c, "g", "t")
		kit.Eq(t, "output", values(drain(t, c, stream.ReadCommitted, tp("out", 0))), numbers(0, records))
		kit.Eq(t, "batches", sizes, []int{40, 10, 10, 10, 10, 20, 40, 40, 40, 20})
		kit.Says(t, cause, stream.ErrTxnAborted, "TransactionTimeout")
		const reason = "takes fewer records at a time, because its function has used up TransactionTimeout (4s) on 40"
		kit.Contains(t, o.String(), reason)
		kit.Contains(t, explained, reason)
		kit.Eq(t, "Explain says so afterwards", strings.Contains(explanation(t, c, "g"), "fewer"), false)
	})
}

// The timeout counts from the first record, so a function may work longer before that. MaxPollInterval then limits the batch.
func TestProcessThatSendsLast(t *testing.T) {
	kit.Slow(t)
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		create(t, c, "t", 1)
		create(t, c, "out", 1)
		fill(t, c, tp("t", 0), 0, 8)
		streamtest.Go(t, func(ctx context.Context) error {
			return c.Process(ctx, stream.ProcessConfig{
				Producer: stream.ProducerConfig{TransactionalID: "last", TransactionTimeout: time.Second},
				Consumer: stream.ConsumerConfig{
					Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, MaxPollInterval: 10 * time.Second,
				},
			}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				if !kit.Pause(ctx, time.Duration(len(rs))*2*time.Second) {
					return ctx.Err()
				}
				for _, r := range rs {
					tx.Produce(ctx, &stream.Record{Topic: "out", Value: r.Value}, nil)
				}
				return nil
			})
		})
		streamtest.WaitCaughtUp(t, c, "g", "t")
		kit.Eq(t, "output", values(drain(t, c, stream.ReadCommitted, tp("out", 0))), numbers(0, 8))
		kit.Contains(t, o.String(), "MaxPollInterval has passed (the function has returned: context canceled)")
		kit.Eq(t, "warnings", o.Count("has used up MaxPollInterval (10s) on 8"), 1)
	})
}

// copyInput is a function for Process that sends its records to the topic out.
func copyInput(ctx context.Context, tx stream.Txn, rs []stream.Record) {
	for _, r := range rs {
		tx.Produce(ctx, &stream.Record{Topic: "out", Value: r.Value}, nil)
	}
}

// fromTheStart configures Process for group g on topic t.
func fromTheStart(txnTimeout time.Duration) stream.ProcessConfig {
	return stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "p", TransactionTimeout: txnTimeout},
		Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest},
	}
}

// After an outage, a function whose time does not depend on its records gets whole batches again.
func TestProcessGrowsItsBatchesAfterAnOutage(t *testing.T) {
	kit.Slow(t)
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, _ *observer) {
		const records = 400
		create(t, c, "t", 1)
		create(t, c, "out", 1)
		fill(t, c, tp("t", 0), 0, records)
		config := fromTheStart(3 * time.Second)
		config.MaxRecords = 64
		backendIsBack := time.Now().Add(12 * time.Second)
		var sizes []int
		streamtest.Go(t, func(ctx context.Context) error {
			return c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				sizes = append(sizes, len(rs))
				copyInput(ctx, tx, rs)
				kit.Pause(ctx, max(time.Until(backendIsBack), 0)+time.Second)
				return ctx.Err()
			})
		})
		streamtest.WaitCaughtUp(t, c, "g", "t")
		kit.Eq(t, "output", values(drain(t, c, stream.ReadCommitted, tp("out", 0))), numbers(0, records))
		kit.Eq(t, "the smallest batch, and the last full one", []int{slices.Min(sizes), sizes[len(sizes)-2]}, []int{1, 64})
	})
}

// A connection that was opened with the context of one call survives the timeout of a later one.
func TestProcessKeepsTheContextOfACallInTime(t *testing.T) {
	kit.Slow(t)
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, _ *observer) {
		create(t, c, "t", 1)
		create(t, c, "out", 1)
		fill(t, c, tp("t", 0), 0, 3)
		config := fromTheStart(time.Second)
		config.MaxRecords = 1
		var connection context.Context
		calls := 0
		stop := streamtest.Go(t, func(ctx context.Context) error {
			return c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				if calls++; calls == 1 {
					connection = ctx
				}
				if connection.Err() != nil {
					return errBoom
				}
				copyInput(ctx, tx, rs)
				if calls == 2 {
					<-ctx.Done()
				}
				return ctx.Err()
			})
		})
		streamtest.WaitCaughtUp(t, c, "g", "t")
		stop()
		kit.Eq(t, "output", values(drain(t, c, stream.ReadCommitted, tp("out", 0))), numbers(0, 3))
		kit.Is(t, connection.Err(), context.Canceled)
	})
}

// A request that fails only after the transaction's timeout ends Process with its error, so that a supervisor can restart the service.
func TestProcessReturnsTheErrorOfADeadConnection(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, _ *observer) {
		create(t, c, "t", 1)
		create(t, c, "out", 1)
		fill(t, c, tp("t", 0), 0, 8)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		err := c.Process(ctx, fromTheStart(2*time.Second), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			copyInput(ctx, tx, rs)
			if !kit.Pause(ctx, 3*time.Second) {
				return ctx.Err()
			}
			return errBoom
		})
		kit.Is(t, err, errBoom)
	})
}

// panicking is an interceptor whose OnConsume panics.
type panicking struct{ commitNotes }

func (panicking) OnConsume([]stream.Record) { panic("boom") }

// Whatever fails on records logs where they are.
func TestFailuresNameTheirRecords(t *testing.T) {
	const all = `records="t-1 offsets 0 to 2"`
	process := func(t *testing.T, c stream.Client, fn func() error) error {
		return c.Process(t.Context(), fromTheStart(0), func(context.Context, stream.Txn, []stream.Record) error { return fn() })
	}
	reader := func(t *testing.T, c stream.Client, interceptors ...stream.ConsumerInterceptor) stream.Consumer {
		config := fromTheStart(0).Consumer
		config.Interceptors = interceptors
		return newConsumer(t, c, config)
	}
	for name, c := range map[string]struct {
		run  func(t *testing.T, c stream.Client)
		want string
	}{
		"an error of Process": {func(t *testing.T, c stream.Client) {
			kit.Eq(t, "the error is the function's own", process(t, c, func() error { return errBoom }) == errBoom, true)
		}, `level=ERROR msg="Process has failed on these records, and returns" group=g ` + all + ` id=p error="the transformation failed"`},
		"a retry of Process": {func(t *testing.T, c stream.Client) {
			errs := []error{errBoom, stream.ErrTimeout}
			_ = process(t, c, func() error {
				slices.Reverse(errs)
				return errs[0]
			})
		}, `will retry in a new transaction" group=g ` + all},
		"a panic in Process": {func(t *testing.T, c stream.Client) {
			_ = process(t, c, func() error { panic("boom") })
		}, `before it finished these records" group=g ` + all},
		"a panic after Poll": {func(t *testing.T, c stream.Client) {
			co := reader(t, c)
			defer co.Close(t.Context())
			gather(t, co, 3)
			panic("boom")
		}, `before it finished these records" group=g ` + all},
		"a panic in Records": {func(t *testing.T, c stream.Client) {
			co := reader(t, c)
			defer co.Close(t.Context())
			for r := range co.Records(t.Context()) {
				if r.Offset == 1 {
					panic("boom")
				}
			}
		}, `before it finished these records" group=g records="t-1 offset 1"`},
		"a panic in OnConsume": {func(t *testing.T, c stream.Client) {
			gather(t, reader(t, c, panicking{commitNotes{func(string) {}}}), 3)
		}, `panicked" ` + all},
	} {
		t.Run(name, func(t *testing.T) {
			observed(t, stream.Options{}, func(t *testing.T, client stream.Client, o *observer) {
				create(t, client, "t", 2)
				fill(t, client, tp("t", 1), 0, 3)
				func() {
					defer func() { _ = recover() }()
					c.run(t, client)
				}()
				kit.Contains(t, o.String(), c.want)
			})
		})
	}
}

// The function's delay holds for an error that would be permanent, after a call that has timed out, and above MaxPollInterval.
func TestProcessRetriesAfterADelay(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, _ *observer) {
		create(t, c, "t", 1)
		create(t, c, "out", 1)
		fill(t, c, tp("t", 0), 0, 2)
		delays := []time.Duration{10 * time.Second, 20 * time.Second, 6 * time.Minute}
		var notBefore time.Time
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		config := stream.ProcessConfig{
			Producer: stream.ProducerConfig{TransactionalID: "delays"},
			Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest},
		}
		err := c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			kit.Eq(t, "the call is early", time.Now().Before(notBefore), false)
			for _, r := range rs {
				tx.Produce(ctx, &stream.Record{Topic: "out", Value: r.Value}, nil)
			}
			switch len(delays) {
			case 0:
				if string(rs[0].Value) == "last" {
					return stream.Snooze(math.MaxInt64) // only ctx ends it
				}
				return nil
			case 2:
				<-ctx.Done()
			case 1:
				time.AfterFunc(7*time.Minute, func() { streamtest.Produce(t, c, "t", "last") })
			}
			delay := delays[0]
			delays = delays[1:]
			notBefore = time.Now().Add(delay)
			return fmt.Errorf("the vendor: %w", stream.RetryAfter(delay, context.Canceled))
		})
		kit.ErrorOf(t, "Process", err, context.DeadlineExceeded)
		streamtest.RequireValues(t, streamtest.ReadAll(t, c, "out"), "0", "1")
	})
}
