package reminders

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A signup gets its reminder an hour later. The test needs no port and does not wait.
func TestReminderComesAfterAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t, streamtest.WithOptions(stream.Options{AutoCreate: &stream.TopicConfig{}}))
		opts := []kgo.Opt{kgo.SeedBrokers(k.Addr), kgo.Dialer(k.Dial), kgo.AllowAutoTopicCreation()}
		streamtest.Go(t, func(ctx context.Context) error { return Run(ctx, opts...) })

		client, err := kgo.NewClient(append(opts, kgo.ConsumeTopics("reminders"))...)
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		start := time.Now()
		client.Produce(t.Context(), &kgo.Record{Topic: "signups", Value: []byte("ada")}, nil)
		got := client.PollFetches(t.Context()).Records()
		if len(got) != 1 || string(got[0].Value) != "ada" || time.Since(start).Round(time.Minute) != time.Hour {
			t.Fatalf("got %v after %v", got, time.Since(start))
		}
	})
}

// A signup fails while the broker is down, and the same client works again once the broker is back.
func TestBrokerIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t)
		streamtest.CreateTopic(t, k.Engine, "signups", 1)
		client, err := kgo.NewClient(kgo.SeedBrokers(k.Addr), kgo.Dialer(k.Dial), kgo.AllowIdempotentProduceCancellation())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		signUp := func(name string) error {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			return client.ProduceSync(ctx, &kgo.Record{Topic: "signups", Value: []byte(name)}).FirstErr()
		}
		if err := signUp("eve"); err != nil {
			t.Fatalf("before the outage: %v", err)
		}

		if err := k.Engine.Close(); err != nil { // the broker is down
			t.Fatal(err)
		}
		if err := signUp("ada"); err == nil {
			t.Fatal("a signup has succeeded during the outage")
		}

		k.Engine = streamtest.Restart(t, k.Engine) // it is back, with its address and its data
		if err := signUp("bob"); err != nil {
			t.Fatalf("after the outage: %v", err)
		}
		streamtest.RequireValues(t, streamtest.ReadAll(t, k.Engine, "signups"), "eve", "bob")
	})
}
