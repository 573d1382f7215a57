package streamtest_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// placeOrders sends three orders. Their sequences make it safe to call again after a crash.
func placeOrders(ctx context.Context, c stream.Client) error {
	p, err := c.NewProducer(ctx, stream.ProducerConfig{Name: "shop"})
	if err != nil {
		return err
	}
	defer p.Close(ctx)
	_, err = p.ProduceAll(ctx, []stream.Record{
		{Topic: "orders", Value: []byte("tea"), Sequence: 1},
		{Topic: "orders", Value: []byte("jam"), Sequence: 2},
		{Topic: "orders", Value: []byte("oil"), Sequence: 3},
	}, nil)
	return err
}

// writeInvoices turns orders into invoices until ctx ends.
func writeInvoices(ctx context.Context, c stream.Client) error {
	return c.Process(ctx, stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "billing"},
		Consumer: stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}},
	}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		for _, r := range rs {
			tx.Produce(ctx, &stream.Record{Topic: "invoices", Value: r.Value}, nil)
		}
		return nil
	})
}

// The manual's example of Torture passes.
func TestTortureExampleOfAJob(t *testing.T) {
	runs := tortureRuns()
	ship := job.Kind[string]{Name: "ship"}
	config := job.Config{Name: "shipping", KeepRecords: true, Queue: stream.QueueConfig{DedupWindow: time.Hour}}
	type database struct{ parcels []string } // the tokens of the jobs that have sent one

	streamtest.Torture(t, runs, func(t *streamtest.Trial[database], c stream.Client) error {
		q, err := job.Open(t.Context(), c, config)
		if err != nil {
			return err
		}
		ship.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
			return t.Do(func(db *database) {
				if !slices.Contains(db.parcels, j.Token()) {
					db.parcels = append(db.parcels, j.Token())
				}
			})
		})
		if _, err := ship.Enqueue(t.Context(), q, "tea", stream.JobID("order-1")); err != nil {
			return err
		}
		return q.Run(t.Context())
	}, func(t *streamtest.Trial[database], c stream.Client, db *database) {
		t.Resume() // the program starts again
		t.Expect(streamtest.AtLeastOnce("shipping"))
		if len(db.parcels) != 1 {
			t.Errorf("%d parcels were sent", len(db.parcels))
		}
	})
}

// A consumer that commits after its work ships every order.
func TestTortureExampleOfAConsumer(t *testing.T) {
	runs := tortureRuns()
	type database struct{ shipped [3]bool }
	streamtest.Torture(t, runs, func(t *streamtest.Trial[database], c stream.Client) error {
		ctx := t.Context()
		t.Go(func() error { return placeOrders(ctx, c) })
		co, err := c.NewConsumer(ctx, stream.ConsumerConfig{
			Group: "shipping", Topics: []string{"orders"},
		})
		if err != nil {
			return err
		}
		for r, err := range co.Records(ctx) {
			if err != nil {
				return err
			}
			t.Do(func(db *database) { db.shipped[r.Offset] = true })
			co.Commit(ctx) // move this line up, and the test fails
		}
		return nil
	}, func(t *streamtest.Trial[database], c stream.Client, db *database) {
		t.Resume() // the program starts again
		if db.shipped != [3]bool{true, true, true} {
			t.Errorf("shipped: %v", db.shipped)
		}
	}, streamtest.WithOptions(stream.Options{AutoCreate: &stream.TopicConfig{}}))
}

// Process writes each invoice once, and the rules say so.
func TestTortureExampleOfRules(t *testing.T) {
	runs := tortureRuns()
	streamtest.Torture(t, runs, func(t *streamtest.Trial[any], c stream.Client) error {
		t.Go(func() error { return placeOrders(t.Context(), c) })
		return writeInvoices(t.Context(), c)
	}, func(t *streamtest.Trial[any], c stream.Client, _ *any) {
		t.Resume()
		t.Expect(streamtest.ExactlyOnce("billing"), streamtest.NoDuplicates("invoices"))
		streamtest.RequireValues(t, streamtest.ReadAll(t, c, "invoices"), "tea", "jam", "oil")
	}, streamtest.WithOptions(stream.Options{AutoCreate: &stream.TopicConfig{}}))
}

// A named producer sends nothing twice after a restart, and History says so.
func TestHistoryExample(t *testing.T) {
	eng := streamtest.New(t, withAnyTopic)
	var h streamtest.History
	for range 2 {
		kit.Check(t, placeOrders(t.Context(), h.Wrap(eng)))
		eng = streamtest.Restart(t, eng)
	}
	kit.Check(t, h.Check(t.Context(), eng, streamtest.NoDuplicates("orders")))
}
