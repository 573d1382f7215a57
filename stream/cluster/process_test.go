package cluster_test

import (
	"context"
	"fmt"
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
