package reminders

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Billing writes an invoice for each order, until ctx ends or a write fails.
func Billing(ctx context.Context, addr string) error {
	producer, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic("invoices"))
	if err != nil {
		return err
	}
	defer producer.Close()
	return EachOrder(ctx, addr, func(order string) error {
		return producer.ProduceSync(ctx, kgo.StringRecord("invoice for "+order)).FirstErr()
	})
}

// EachOrder calls handle for each order, until ctx ends or handle fails. It commits an order only after handle has succeeded.
func EachOrder(ctx context.Context, addr string, handle func(order string) error) error {
	consumer, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
	if err != nil {
		return err
	}
	defer consumer.Close()
	for ctx.Err() == nil {
		for _, order := range consumer.PollFetches(ctx).Records() {
			if err := handle(string(order.Value)); err != nil {
				return err
			}
			if err := consumer.CommitRecords(ctx, order); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}
