package runnelstate

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
)

// transactionSize is the most events that a processor puts into a transaction.
const transactionSize = 10_000

// MeasureLimit is the script without state. It reads the events with Process, and stores those of callers with ProduceSync.
func MeasureLimit(ctx context.Context, r catalog.Row, c store.Config, d time.Duration) (harness.Sample, error) {
	return withEngine(c.Dir, func(engine *stream.Engine) (harness.Sample, error) {
		if r.Kind == catalog.Updates {
			return measureProducing(ctx, engine, r, c.Dir, d)
		}
		if err := fill(ctx, engine, r); err != nil {
			return nil, err
		}
		return measureProcess(ctx, engine, r, c.Dir)
	})
}

// measureProcess decodes the events of a row, commits their offsets, and verifies the sum of all.
func measureProcess(ctx context.Context, engine *stream.Engine, r catalog.Row, dir string) (harness.Sample, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var sample harness.Sample
	var committed, pending usage.Sum
	stopwatch := harness.Start(harness.Counters{Dir: dir, Settle: true})
	err := engine.Process(ctx, stream.ProcessConfig{
		Producer:   stream.ProducerConfig{TransactionalID: "bench"},
		Consumer:   stream.ConsumerConfig{Group: "bench", Topics: []string{events.Topic}, Reset: stream.ResetEarliest},
		MaxRecords: transactionSize,
		OnTxnEnd: func(outcome stream.TxnOutcome) {
			if outcome == stream.TxnCommitted {
				committed = pending
			}
			if committed.Count >= int64(r.Records) {
				sample = stopwatch.Stop(r.Records)
				stop()
			}
		},
	}, func(_ context.Context, _ stream.Txn, records []stream.Record) error {
		pending = committed
		for _, record := range records {
			var e usage.Event
			if err := json.Unmarshal(record.Value, &e); err != nil {
				return err
			}
			pending.Add(e)
		}
		return nil
	})
	if sample == nil {
		return nil, err
	}

	var want usage.Sum
	for i := range r.Records {
		want.Add(usage.EventOf(r, i))
	}
	if committed != want {
		return nil, fmt.Errorf("verify: the sum is %+v, and should be %+v", committed, want)
	}
	sample[harness.Verified] = float64(r.Records)
	return sample, nil
}

func measureProducing(ctx context.Context, engine *stream.Engine, r catalog.Row, dir string, d time.Duration) (harness.Sample, error) {
	if err := engine.Admin().CreateTopic(ctx, events.Topic, stream.TopicConfig{}); err != nil {
		return nil, err
	}
	producer, err := engine.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return nil, err
	}
	done, sample, err := timeCalls(r, dir, d, func(e usage.Event) error {
		_, err := producer.ProduceSync(ctx, &stream.Record{Topic: events.Topic, Value: e.JSON()})
		return err
	})
	if err != nil {
		return nil, err
	}
	_, err = measureProcess(ctx, engine, done, dir) // for its verification
	return sample, err
}
