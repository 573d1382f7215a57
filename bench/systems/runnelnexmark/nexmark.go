// Package runnelnexmark does the rows nexmark/ with the queries of package nexmark, on an engine with default settings.
package runnelnexmark

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"github.com/runnelmq/runnel/bench/internal/auctions"
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/nexmark"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

var queries = map[int]func(*state.Processor){
	1: nexmark.Q1, 2: nexmark.Q2, 3: nexmark.Q3, 4: nexmark.Q4, 5: nexmark.Q5, 7: nexmark.Q7, 8: nexmark.Q8, 9: nexmark.Q9,
	11: nexmark.Q11, 15: nexmark.Q15, 17: nexmark.Q17, 18: nexmark.Q18, 19: nexmark.Q19, 20: nexmark.Q20,
}

// Measure is the script.
func Measure(ctx context.Context, r catalog.Row, c store.Config, _ time.Duration) (harness.Sample, error) {
	events := auctions.Events(r.Records)
	var results auctions.Results
	sample, err := Run(ctx, c.Dir, r.Query, events, &results)
	if err != nil {
		return nil, err
	}
	sample[harness.Verified] = float64(r.Records)
	return sample, results.Verify(r.Query, events)
}

// Run stores events in an empty directory, runs the query with that number, and adds its rows to results. The clock runs from the start
// of the processor until its last window has closed, and that is synced.
func Run(ctx context.Context, dir string, query int, events iter.Seq[nexmark.Event], results *auctions.Results) (_ harness.Sample, err error) {
	engine, err := stream.Open(filepath.Join(dir, "log"), nil)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, engine.Close()) }()
	count, err := fill(ctx, engine, events)
	if err != nil {
		return nil, err
	}
	p, err := state.New(engine, state.Config{
		Name: "nexmark", Dir: filepath.Join(dir, "cache"), Strict: true, Idle: -1, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, err
	}
	queries[query](p)

	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	stopwatch := harness.Start(harness.Counters{Dir: dir, Settle: true})
	running.Go(func() { _ = p.Run(ctx) }) // Drain returns its error
	if err := p.Drain(ctx); err != nil {
		return nil, err
	}
	sample := stopwatch.Stop(count)
	return sample, errors.Join(readTables(ctx, p, results), readOutput(ctx, engine, results))
}

// fill creates both topics with one partition, and produces the events.
func fill(ctx context.Context, engine *stream.Engine, events iter.Seq[nexmark.Event]) (count int, _ error) {
	for _, topic := range []string{nexmark.Events.Topic, nexmark.ResultsTopic} {
		if err := engine.Admin().CreateTopic(ctx, topic, stream.TopicConfig{}); err != nil {
			return 0, err
		}
	}
	producer, err := engine.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return 0, err
	}
	for e := range events {
		if ctx.Err() != nil {
			break
		}
		producer.Produce(ctx, &stream.Record{Topic: nexmark.Events.Topic, Value: auctions.JSON(e)}, nil)
		count++
	}
	return count, errors.Join(producer.Flush(ctx), producer.Close(ctx))
}

// readTables reads all tables of results. A query fills at most one.
func readTables(ctx context.Context, p *state.Processor, results *auctions.Results) error {
	return p.View(ctx, func(v *state.View) error {
		readTable(v, nexmark.SalesByCategory, results)
		readTable(v, nexmark.TrafficByDay, results)
		readTable(v, nexmark.PricesByAuction, results)
		readTable(v, nexmark.LastBids, results)
		ranks := map[int64]int{}
		for _, bid := range nexmark.TopBids.Scan(v, state.Range{}) {
			ranks[bid.Auction]++
			results.Add(auctions.RankedBid{Rank: ranks[bid.Auction], Bid: bid})
		}
		return nil
	})
}

func readTable[V any](v *state.View, table state.Table[V], results *auctions.Results) {
	for _, row := range table.Scan(v, state.Range{}) {
		results.Add(row)
	}
}

// readOutput marks the end of the output with a record that has no value, and reads up to it. The engine closes both clients.
func readOutput(ctx context.Context, engine *stream.Engine, results *auctions.Results) error {
	producer, err := engine.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	end, err := producer.ProduceSync(ctx, &stream.Record{Topic: nexmark.ResultsTopic})
	if err != nil {
		return err
	}
	consumer, err := engine.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{nexmark.ResultsTopic}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
	})
	if err != nil {
		return err
	}
	for record, err := range consumer.Records(ctx) {
		if err != nil || record.Offset == end.Offset {
			return err
		}
		results.AddJSON(record.Value)
	}
	return nil
}
