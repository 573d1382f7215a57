package stream_test

// These are the examples of docs/guides/producing.md.

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// Create a topic, and store a record durably.
func ExampleProducer_produceSync() {
	ctx := context.Background()
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()

	_, err = eng.Admin().EnsureTopic(ctx, "orders", stream.TopicConfig{Partitions: 4})
	check(err)

	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	defer p.Close(ctx) // writes what is still buffered

	receipt, err := p.ProduceSync(ctx, &stream.Record{Topic: "orders", Key: []byte("ann"), Value: []byte("2 apples")})
	check(err) // the record now survives a power cut
	fmt.Println("partition", receipt.Partition, "offset", receipt.Offset)
	// Output: partition 2 offset 0
}

// Send a slice of records, and wait once. Each record has its own result.
func ExampleProducer_produceAll() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)

	results, err := p.ProduceAll(ctx, []stream.Record{
		{Topic: "orders", Key: []byte("ann"), Value: []byte("tea")},
		{Topic: "no-such-topic", Key: []byte("bob"), Value: []byte("rice")},
	}, nil)
	if err != nil { // the first error among the results
		for i, result := range results {
			fmt.Println("record", i, "stored:", result.Err == nil) // true, false
		}
	}
	// Output:
	// record 0 stored: true
	// record 1 stored: false
}

// Load many records in large, compressed batches.
func ExampleProducer_load() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()

	p, err := eng.NewProducer(ctx, stream.ProducerConfig{Linger: 5 * time.Millisecond, Compression: stream.CompressionZstd})
	check(err)
	for i := range 1000 {
		p.Produce(ctx, &stream.Record{Topic: "orders", Value: fmt.Append(nil, i)}, nil)
	}
	check(p.Flush(ctx)) // all records are stored

	fmt.Println(p.Metrics().Records)
	// Output: 1000
}

// A record can have headers, and the time of its event.
func ExampleRecord_headers() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)

	_, err = p.ProduceSync(ctx, &stream.Record{
		Topic: "orders", Key: []byte("ann"), Value: []byte("tea"),
		Headers:   []stream.Header{{Key: "source", Value: []byte("till 3")}},
		Timestamp: time.Date(2026, time.March, 14, 9, 30, 0, 0, time.UTC),
	})
	check(err)

	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Topics: []string{"orders"}, Reset: stream.ResetEarliest})
	check(err)
	records, err := c.Poll(ctx, 1)
	check(err)
	fmt.Printf("%s %s\n", records[0].Headers[0].Value, records[0].Timestamp.UTC().Format(time.DateTime))
	// Output: till 3 2026-03-14 09:30:00
}

// Produce structs as JSON, and read them back. A record that does not decode is reported, and the loop continues.
func ExampleTypedConsumer_Records() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	produce(eng, "not JSON")
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)

	type Order struct {
		Item  string
		Count int
	}
	orders := stream.NewTypedProducer(p, stream.StringCodec(), stream.JSONCodec[Order]())
	_, err = orders.ProduceSync(ctx, &stream.TypedRecord[string, Order]{Topic: "orders", Key: "ann", Value: Order{"tea", 2}})
	check(err)

	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Topics: []string{"orders"}, Reset: stream.ResetEarliest})
	check(err)
	bill := func(customer string, o Order) {
		fmt.Println(customer, o.Item, o.Count)
		check(c.Close(ctx)) // ends the example's loop
	}

	for r, err := range stream.NewTypedConsumer(c, stream.StringCodec(), stream.JSONCodec[Order]()).Records(ctx) {
		if bad, ok := errors.AsType[*stream.DecodeError](err); ok {
			fmt.Println("skipping offset", bad.Record.Offset)
			continue
		} else if err != nil {
			log.Print(err)
			continue
		}
		bill(r.Key, r.Value)
	}
	// Output:
	// skipping offset 0
	// ann tea 2
}

// An import continues after the last line that is stored, and a line that is sent again is dropped.
func ExampleProducer_named() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	lines := []string{"tea", "rice", "milk"}

	p, err := eng.NewProducer(ctx, stream.ProducerConfig{Name: "importer"})
	check(err)
	last, err := p.LastSequence(ctx, stream.TopicPartition{Topic: "orders", Partition: 0}) // 0 in the first run
	check(err)
	for n := last + 1; n <= int64(len(lines)); n++ {
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "orders", Sequence: n, Value: []byte(lines[n-1])})
		check(err)
	}

	r := &stream.Record{Topic: "orders", Sequence: 3, Value: []byte("milk")}
	receipt, err := p.ProduceSync(ctx, r)
	for ctx.Err() == nil && (errors.Is(err, stream.ErrOutcomeUnknown) || stream.IsRetriable(err)) {
		select {
		case <-time.After(time.Second):
			receipt, err = p.ProduceSync(ctx, r)
		case <-ctx.Done():
		}
	}
	check(err)
	fmt.Println(receipt.Duplicate) // true if the record was already stored
	// Output: true
}
