// Outgrow is one program for two backends: an engine in a directory, or a Kafka cluster. It places orders, turns each
// into an invoice exactly once, and prints the invoices. Run it again, or kill it first: nothing is written twice.
//
//	go run ./examples/outgrow -dir data -orders 5
//	go run ./examples/outgrow -brokers localhost:9092 -orders 5
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

func main() {
	dir := flag.String("dir", "", "the engine's directory")
	brokers := flag.String("brokers", "", "a cluster's brokers, as host:port,host:port")
	orders := flag.Int("orders", 5, "how many orders there are in all")
	flag.Parse()
	if (*dir == "") == (*brokers == "") || *orders < 1 {
		log.Fatal("give either -dir or -brokers, and at least 1 for -orders")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	c, err := open(ctx, *dir, *brokers)
	if err == nil {
		err = errors.Join(run(ctx, c, *orders, os.Stdout), c.Close())
	}
	if err != nil {
		log.Fatal(err)
	}
}

// open is the only function that knows the backend.
func open(ctx context.Context, dir, brokers string) (stream.Client, error) {
	if brokers != "" {
		return cluster.Connect(ctx, strings.Split(brokers, ","), nil)
	}
	return stream.Open(dir, nil)
}

func run(ctx context.Context, c stream.Client, orders int, out io.Writer) error {
	for _, topic := range []string{"orders", "invoices"} {
		if _, err := c.Admin().EnsureTopic(ctx, topic, stream.TopicConfig{}); err != nil {
			return err
		}
	}
	if err := placeOrders(ctx, c, orders); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan error)
	go func() { ended <- bill(ctx, c) }()
	go func() { ended <- printInvoices(ctx, c, orders, out) }()
	err := <-ended
	cancel()
	<-ended
	return err
}

// placeOrders sends orders 1 to n. The producer's name and the sequences drop those of earlier runs.
func placeOrders(ctx context.Context, c stream.Client, n int) error {
	p, err := c.NewProducer(ctx, stream.ProducerConfig{Name: "shop"})
	if err != nil {
		return err
	}
	rs := make([]stream.Record, n)
	for i := range rs {
		rs[i] = stream.Record{Topic: "orders", Value: fmt.Append(nil, "order ", i+1), Sequence: int64(i + 1)}
	}
	_, err = p.ProduceAll(ctx, rs, nil)
	return errors.Join(err, p.Close(ctx))
}

func bill(ctx context.Context, c stream.Client) error {
	return c.Process(ctx, stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "billing"},
		Consumer: stream.ConsumerConfig{
			Group: "billing", Topics: []string{"orders"},
			SessionTimeout: 6 * time.Second, // how long a cluster waits for a killed run
		},
	}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		for _, r := range rs {
			tx.Produce(ctx, &stream.Record{Topic: "invoices", Value: fmt.Appendf(nil, "invoice for %s", r.Value)}, nil)
		}
		return nil
	})
}

func printInvoices(ctx context.Context, c stream.Client, n int, out io.Writer) error {
	co, err := c.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{"invoices"}, Reset: stream.ResetEarliest,
	})
	if err != nil {
		return err
	}
	for r, err := range co.Records(ctx) {
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "%s\n", r.Value)
		if n--; n == 0 {
			break
		}
	}
	return co.Close(ctx)
}
