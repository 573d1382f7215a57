// Package shop is a small program with the tests of docs/guides/testing.md. It turns orders into invoices.
package shop

import (
	"context"
	"errors"
	"strconv"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// Order stores an order. If it returns nil, the order is durable.
func Order(ctx context.Context, c stream.Client, id string) error {
	p, err := c.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	_, err = p.ProduceSync(ctx, &stream.Record{Topic: "orders", Value: []byte(id)})
	return errors.Join(err, p.Close(ctx))
}

// Billing returns a service that writes exactly one invoice for each order. It calls notify, which may be nil, after
// it has produced an invoice and before it commits.
func Billing(c stream.Client, notify func()) func(context.Context) error {
	config := stream.ProcessConfig{
		Consumer:   stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}},
		Producer:   stream.ProducerConfig{TransactionalID: "billing"},
		MaxRecords: 1,
	}
	return func(ctx context.Context) error {
		if _, err := c.Admin().EnsureTopic(ctx, "invoices", stream.TopicConfig{}); err != nil {
			return err
		}
		return c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, orders []stream.Record) error {
			invoice := "invoice " + string(orders[0].Value)
			_, err := tx.ProduceSync(ctx, &stream.Record{Topic: "invoices", Value: []byte(invoice)})
			if err == nil && notify != nil {
				notify()
			}
			return err
		})
	}
}

// Ship is the job that sends the parcel of the order with an id.
var Ship = job.Kind[string]{Name: "ship"}

// OpenShipping returns the queue of Ship. Its handler fails on an id that is not a number, and the topic "dead" gets a copy
// of each job that is given up.
func OpenShipping(ctx context.Context, c stream.Client) (*job.Queue, error) {
	if _, err := c.Admin().EnsureTopic(ctx, "dead", stream.TopicConfig{}); err != nil {
		return nil, err
	}
	q, err := job.Open(ctx, c, job.Config{Name: "shipping", Queue: stream.QueueConfig{DeadLetter: "dead"}})
	if err != nil {
		return nil, err
	}
	Ship.Handle(q, func(_ context.Context, j *job.Job[string]) error {
		_, err := strconv.Atoi(j.Args)
		return err
	})
	return q, nil
}
