package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream"
)

var topics = map[string]stream.TopicConfig{
	"orders":   {Partitions: 4, Retention: time.Hour},
	"clicks":   {Partitions: 8, Retention: time.Hour},
	"emails":   {Partitions: 2, Retention: time.Hour},
	"webhooks": {Partitions: 2, Retention: time.Hour},
}

// runShop runs until ctx ends or one of its parts fails.
func runShop(ctx context.Context, eng *stream.Engine) error {
	for name, config := range topics {
		if _, err := eng.Admin().EnsureTopic(ctx, name, config); err != nil {
			return err
		}
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var parts sync.WaitGroup
	parts.Go(func() { stop(sell(ctx, eng)) })
	parts.Go(func() { stop(consume(ctx, eng, "billing", "orders", 0)) })
	parts.Go(func() { stop(consume(ctx, eng, "billing", "orders", 0)) })
	parts.Go(func() { stop(consume(ctx, eng, "search-index", "orders", 30*time.Millisecond)) })
	parts.Go(func() { stop(consume(ctx, eng, "analytics", "clicks", 0)) })
	parts.Go(func() { stop(work(ctx, eng, "mailer", "emails", sendMail)) })
	parts.Go(func() { stop(work(ctx, eng, "partner-hooks", "webhooks", callPartner)) })
	parts.Go(func() { stop(fulfil(ctx, eng)) })
	parts.Wait()
	return context.Cause(ctx)
}

// sell produces orders in waves.
func sell(ctx context.Context, eng *stream.Engine) error {
	producer, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for tick, order := 0.0, 48_200; ctx.Err() == nil; tick++ {
		<-ticker.C
		for range int(4 + 2.5*math.Sin(tick/40) + rand.Float64()) {
			order++
			for _, record := range recordsOf(order) {
				producer.Produce(ctx, record, nil)
			}
		}
	}
	return ctx.Err()
}

func recordsOf(order int) []*stream.Record {
	customer := fmt.Appendf(nil, "customer-%d", 1000+rand.IntN(400))
	value := fmt.Appendf(nil, `{"order":%d,"status":"paid","total":%.2f,"currency":"EUR",`+
		`"items":[{"sku":"TEA-%03d","quantity":%d}],"shipping":{"country":"NL","express":%t}}`,
		order, 4+90*rand.Float64(), rand.IntN(200), 1+rand.IntN(3), order%5 == 0)
	withID := func(prefix string) []stream.Header { return []stream.Header{stream.JobID(fmt.Sprint(prefix, order))} }

	records := []*stream.Record{
		{Topic: "orders", Key: customer, Value: value, Headers: []stream.Header{{Key: "source", Value: []byte("checkout")}}},
		{Topic: "emails", Key: customer, Value: fmt.Appendf(nil, `{"template":"receipt","order":%d}`, order),
			Headers: withID("receipt-")},
		{Topic: "webhooks", Key: customer, Value: value, Headers: withID("order-paid-")},
	}
	if order%10 == 0 {
		records = append(records, &stream.Record{
			Topic: "emails", Key: customer, Value: fmt.Appendf(nil, `{"template":"ask-for-review","order":%d}`, order),
			Headers: append(withID("review-"), stream.NotBefore(time.Now().Add(30*time.Minute))),
		})
	}
	for range 30 {
		page := fmt.Appendf(nil, "GET /teas/%d", rand.IntN(200))
		records = append(records, &stream.Record{Topic: "clicks", Key: customer, Value: page})
	}
	return records
}

func consume(ctx context.Context, eng *stream.Engine, group, topic string, each time.Duration) error {
	consumer, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: group, Topics: []string{topic}, CommitInterval: 200 * time.Millisecond,
	})
	if err != nil {
		return err
	}
	for _, err := range consumer.Records(ctx) {
		if err != nil {
			return err
		}
		time.Sleep(each)
	}
	return ctx.Err()
}

func work(ctx context.Context, eng *stream.Engine, name, topic string, handle func() error) error {
	queue, err := eng.NewQueue(ctx, stream.QueueConfig{Group: name, Topics: []string{topic}, Workers: 4})
	if err != nil {
		return err
	}
	return queue.Run(ctx, func(context.Context, *stream.Delivery) error { return handle() })
}

func sendMail() error {
	time.Sleep(20 * time.Millisecond)
	return nil
}

func callPartner() error {
	time.Sleep(90 * time.Millisecond)
	switch n := rand.IntN(300); {
	case n < 3:
		return stream.Reject(fmt.Errorf("POST https://partner.example/orders/%d: 410 Gone", 10_000+rand.IntN(9000)))
	case n < 4:
		return stream.Reject(errors.New("the partner's certificate has expired"))
	case n < 10:
		return errors.New("POST https://partner.example/orders: 503 Service Unavailable")
	}
	return nil
}
