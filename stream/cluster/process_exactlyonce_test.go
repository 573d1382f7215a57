package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Consume, transform, produce: read-committed consumers see each input transformed exactly once in every topic, despite
// a failed transformation and a crash before the commit. Read-uncommitted consumers see that both failures happened.
func TestExactlyOnce(t *testing.T) {
	everywhere(t, scenarioExactlyOnce)
}

var errBoom = errors.New("the transformation failed")

func scenarioExactlyOnce(t *testing.T, c stream.Client, dial func() stream.Client) {
	const n = 100
	create(t, c, "in", 2)
	create(t, c, "all", 2)
	create(t, c, "even", 1)
	fill(t, c, tp("in", 0), 0, n/2)
	fill(t, c, tp("in", 1), n/2, n)
	cfg := stream.ProcessConfig{
		Producer:   stream.ProducerConfig{TransactionalID: "tx"},
		Consumer:   stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest},
		MaxRecords: 7,
	}
	transform := func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		for i := range rs {
			v := rs[i].Value
			tx.Produce(ctx, &stream.Record{Topic: "all", Key: v, Value: v}, nil)
			if k, _ := strconv.Atoi(string(v)); k%2 == 0 {
				if _, err := tx.ProduceSync(ctx, &stream.Record{Topic: "even", Value: v}); err != nil {
					return err
				}
			}
		}
		return nil
	}
	runs := 0
	after := func(k int, then func(tx stream.Txn) error) func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		runs = 0
		return func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			kit.ErrorOf(t, "Commit inside", tx.Commit(ctx), stream.ErrUnsupported)
			kit.ErrorOf(t, "Abort inside", tx.Abort(ctx), stream.ErrUnsupported)
			if err := transform(ctx, tx, rs); err != nil {
				return err
			}
			if runs++; runs == k {
				return then(tx)
			}
			return nil
		}
	}

	// The transformation fails in its third run: Process returns that error, and nothing of the run is kept.
	kit.ErrorOf(t, "first Process", c.Process(t.Context(), cfg, after(3, func(tx stream.Txn) error {
		kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "all", Value: []byte("undone")}))(t)
		return errBoom
	})), errBoom)
	// The client dies in the fourth run of the next Process, with its records written and its transaction open. The
	// engine has no separate client, so there another producer takes over the id.
	crashed := dial()
	err := crashed.Process(t.Context(), cfg, after(4, either(c, func(stream.Txn) error {
		return newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"}).Close(t.Context())
	}, func(stream.Txn) error { return crashed.Close() })))
	kit.ErrorOf(t, "Process that is cut short", err, either(c, stream.ErrFenced, stream.ErrClosed))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	restarted := dial()
	go func() { ended <- restarted.Process(ctx, cfg, transform) }()
	co := newConsumer(t, c, stream.ConsumerConfig{
		Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, MaxWait: 20 * time.Millisecond,
	})
	kit.Check(t, co.Assign(tp("all", 0), tp("all", 1), tp("even", 0)))
	seen := map[string]int{}
	for _, r := range gather(t, co, n+n/2) {
		seen[r.Topic+" "+string(r.Value)]++
	}
	cancel()
	kit.ErrorOf(t, "Process", <-ended, context.Canceled)
	rs := kit.Must(co.Poll(t.Context(), 0))(t)
	kit.Eq(t, "records too many", values(rs), []string{})
	kit.Check(t, co.Close(t.Context()))
	kit.Eq(t, "of the transaction that failed", seen["all undone"], 0)
	for k := range n {
		kit.Eq(t, fmt.Sprintf("input %d in all", k), seen[fmt.Sprintf("all %d", k)], 1)
		kit.Eq(t, fmt.Sprintf("input %d in even", k), seen[fmt.Sprintf("even %d", k)], 1-k%2)
	}
	var twice []string
	log := map[string]int{}
	for _, r := range drain(t, c, stream.ReadUncommitted, tp("all", 0), tp("all", 1)) {
		log[string(r.Value)]++
	}
	for _, v := range slices.Sorted(maps.Keys(log)) {
		if log[v] > 1 {
			twice = append(twice, v)
		}
	}
	if len(twice) == 0 {
		t.Fatal("no record was written twice: neither the error nor the crash came between the records and the commit")
	}
	t.Logf("written more than once: %v", twice)
}

// Process never sees the input of an aborted transaction.
func TestProcessReadsCommitted(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		kit.Check(t, begin(t, newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"})).Abort(t.Context()))
		fill(t, c, tp("t", 0), 0, 1)
		err := c.Process(t.Context(), copyConfig("a"), func(_ context.Context, _ stream.Txn, rs []stream.Record) error {
			kit.Eq(t, "input", values(rs), numbers(0, 1))
			return errBoom
		})
		kit.ErrorOf(t, "Process", err, errBoom)
	})
}
