package streamtest_test

import (
	"context"
	"maps"
	"strconv"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var countConfig = stream.ProcessConfig{
	Producer:   stream.ProducerConfig{TransactionalID: "counter"},
	Consumer:   stream.ConsumerConfig{Group: "counter", Topics: []string{"orders"}, Reset: stream.ResetEarliest},
	MaxRecords: 1,
}

// loadTotals reads the last committed total of each key. It reads up to the log end, and so waits for the open
// transactions of other members, which may hide committed totals behind them.
func loadTotals(ctx context.Context, c stream.Client) (map[string]int, error) {
	reader, err := c.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{"totals"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
	})
	if err != nil {
		return nil, err
	}
	defer reader.Close(ctx)
	ends, err := c.Admin().EndOffsets(ctx, reader.Assignment()...)
	if err != nil {
		return nil, err
	}
	totals := map[string]int{}
	for tp, end := range ends {
		for {
			position, err := reader.Position(tp)
			if err != nil {
				return nil, err
			}
			if position >= end.Offset {
				break
			}
			if err := pollTotals(ctx, reader, totals); err != nil {
				return nil, err
			}
		}
	}
	return totals, nil
}

func pollTotals(ctx context.Context, reader stream.Consumer, totals map[string]int) error {
	rs, err := reader.Poll(ctx, 0)
	for _, r := range rs {
		if totals[string(r.Key)], err = strconv.Atoi(string(r.Value)); err != nil {
			break
		}
	}
	return err
}

// countOrders is the manual's example of state with Process.
func countOrders(ctx context.Context, c stream.Client) error {
	config := countConfig
	var totals map[string]int   // what is committed
	changed := map[string]int{} // by the running transaction
	config.OnTxnEnd = func(outcome stream.TxnOutcome) {
		if outcome == stream.TxnCommitted {
			maps.Copy(totals, changed)
		}
		clear(changed)
	}
	return c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) (err error) {
		if totals == nil { // not before Process, which first ends what the last run left open
			if totals, err = loadTotals(ctx, c); err != nil {
				return err
			}
		}
		for _, r := range rs {
			key := string(r.Key)
			changed[key] = max(changed[key], totals[key]) + 1
			tx.Produce(ctx, &stream.Record{Topic: "totals", Key: r.Key, Value: []byte(strconv.Itoa(changed[key]))}, nil)
		}
		return nil
	})
}

// countOrdersCarelessly does not roll its total back after an abort.
func countOrdersCarelessly(ctx context.Context, c stream.Client) error {
	var totals map[string]int
	return c.Process(ctx, countConfig, func(ctx context.Context, tx stream.Txn, rs []stream.Record) (err error) {
		if totals == nil {
			if totals, err = loadTotals(ctx, c); err != nil {
				return err
			}
		}
		totals[""] += len(rs)
		tx.Produce(ctx, &stream.Record{Topic: "totals", Value: []byte(strconv.Itoa(totals[""]))}, nil)
		return nil
	})
}

func counting(count func(context.Context, stream.Client) error) func(*streamtest.Trial[any], stream.Client) error {
	return func(t *streamtest.Trial[any], c stream.Client) error {
		if err := placeOrders(t.Context(), c); err != nil {
			return err
		}
		return count(t.Context(), c)
	}
}

func checkTotals(t *streamtest.Trial[any], c stream.Client, _ *any) {
	t.Resume()
	streamtest.RequireValues(t, streamtest.ReadAll(t, c, "totals"), "1", "2", "3")
}

// State that follows OnTxnEnd is right through faults and crashes.
func TestTortureWithFaultsPassesStateThatFollowsOutcomes(t *testing.T) {
	streamtest.Torture(t, 3*tortureRuns(), counting(countOrders), checkTotals, withAnyTopic, streamtest.WithFaults())
}

// State that is not rolled back survives crashes alone, and is found with faults.
func TestTortureWithFaultsFindsStateThatIsNotRolledBack(t *testing.T) {
	workload := counting(countOrdersCarelessly)
	streamtest.Torture(t, tortureRuns(), workload, checkTotals, withAnyTopic)
	report := streamtest.TortureReport(t, 2000, 0, workload, checkTotals, withAnyTopic, streamtest.WithFaults())
	if !strings.Contains(report, "fault: at call") || !strings.Contains(report, "(- missing, + unexpected)") {
		t.Fatalf("the report names no fault, or no wrong total:\n%s", report)
	}
}

// The example's loader finds a total that was committed behind another member's open transaction.
func TestLoadTotalsWaitsForOpenTransactions(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		write := func(key string) stream.Txn {
			p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: key}))(t)
			tx := kit.Must(p.Begin(t.Context()))(t)
			kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "totals", Key: []byte(key), Value: []byte("7")}))(t)
			return tx
		}
		write("left open")
		kit.Check(t, write("committed").Commit(t.Context()))
		kit.Eq(t, "totals", kit.Must(loadTotals(t.Context(), eng))(t), map[string]int{"committed": 7})
	}, withAnyTopic)
}
