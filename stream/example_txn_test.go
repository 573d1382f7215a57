package stream_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/runnelmq/runnel/stream"
)

func ExampleTxn() {
	ctx := context.Background()
	eng := memory() // has the topic "orders"
	defer eng.Close()
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "shop"})
	if err != nil {
		log.Fatal(err)
	}

	for _, item := range []string{"sold out", "tea"} {
		tx, err := p.Begin(ctx)
		if err != nil {
			log.Fatal(err)
		}
		// No callback is needed: if a record fails, so does Commit.
		tx.Produce(ctx, &stream.Record{Topic: "orders", Value: []byte(item)}, nil)
		tx.Produce(ctx, &stream.Record{Topic: "orders", Value: []byte("a bag for " + item)}, nil)
		if item == "sold out" {
			err = tx.Abort(ctx)
		} else {
			err = tx.Commit(ctx)
		}
		if err != nil {
			log.Fatal(err)
		}
	}
	printCommitted(eng, "orders")
	// Output:
	// tea
	// a bag for tea
}

func ExampleEngine_Process() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng := memory() // has the topic "orders"
	defer eng.Close()
	if _, err := eng.Admin().EnsureTopic(ctx, "labels", stream.TopicConfig{}); err != nil {
		log.Fatal(err)
	}
	order(eng, "tea")

	// Each order gets exactly one label, whenever the program is killed.
	err := eng.Process(ctx, stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "labeller"},
		Consumer: stream.ConsumerConfig{Group: "labels", Topics: []string{"orders"}},
		OnTxnEnd: func(stream.TxnOutcome) { stop() }, // a service would keep running
	}, func(ctx context.Context, tx stream.Txn, orders []stream.Record) error {
		for _, o := range orders {
			tx.Produce(ctx, &stream.Record{Topic: "labels", Value: bytes.ToUpper(o.Value)}, nil)
		}
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	printCommitted(eng, "labels")
	// Output: TEA
}

// order appends a record to the topic "orders".
func order(eng *stream.Engine, item string) {
	ctx := context.Background()
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer p.Close(ctx)
	if _, err := p.ProduceSync(ctx, &stream.Record{Topic: "orders", Value: []byte(item)}); err != nil {
		log.Fatal(err)
	}
}

// printCommitted prints a topic's first values, without those of aborted transactions.
func printCommitted(eng *stream.Engine, topic string) {
	ctx := context.Background()
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{topic}, Reset: stream.ResetEarliest,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)
	records, err := c.Poll(ctx, 100)
	if err != nil {
		log.Fatal(err)
	}
	for _, r := range records {
		fmt.Printf("%s\n", r.Value)
	}
}
