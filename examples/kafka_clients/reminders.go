// Package reminders is ordinary franz-go code that knows nothing of Runnel: a consumer, a worker of a share group, and a service that
// turns orders into invoices. Its tests need no cluster:
//
//	go test -v ./examples/kafka_clients
package reminders

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Run writes a record to "reminders" an hour after each record in "signups", until ctx ends.
func Run(ctx context.Context, opts ...kgo.Opt) error {
	client, err := kgo.NewClient(append([]kgo.Opt{kgo.ConsumeTopics("signups")}, opts...)...)
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for signup := range fetches.RecordsAll() {
			select {
			case <-time.After(time.Until(signup.Timestamp.Add(time.Hour))):
			case <-ctx.Done():
				return ctx.Err()
			}
			reminder := &kgo.Record{Topic: "reminders", Value: signup.Value}
			if err := client.ProduceSync(ctx, reminder).FirstErr(); err != nil {
				return err
			}
		}
	}
}
