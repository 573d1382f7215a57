package main

import (
	"context"
	"encoding/json"
	"flag"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var runs = flag.Int("runs", 5, "how often to crash the meter")

var testPlan = Plan{HourlyQuota: 150, CentsEach: 2}

// mailbox has the customers that have got a warning.
type mailbox struct{ warned []string }

// Totals, invoices and warnings are exact after a crash at any moment, and after failed commits before it.
func TestExactUnderTorture(t *testing.T) {
	from := time.Date(1999, 12, 31, 20, 40, 0, 0, time.UTC) // some hours before virtual time begins
	bodies := slices.Collect(madeUpBodies(rand.New(rand.NewPCG(1, 2)), from, from.Add(90*time.Minute)))
	want := booksOf(bodies)
	if want.late == 0 || want.dead == 0 || len(want.warnings) == 0 || len(want.invoices) == 0 {
		t.Fatalf("the bodies leave out a case: %+v", want)
	}

	streamtest.Torture(t, *runs, func(t *streamtest.Trial[mailbox], c stream.Client) error {
		// A topic that the queue creates would not keep finished jobs for the check.
		if _, err := c.Admin().EnsureTopic(t.Context(), WarnOfQuota.Topic, stream.TopicConfig{}); err != nil {
			return err
		}
		config := testConfig(t)
		config.Idle = -1 // so that what is late does not depend on how long a fault lasts
		s, err := openService(t.Context(), c, config, 1, func(customer string) error {
			return t.Do(func(m *mailbox) { m.warned = append(m.warned, customer) })
		})
		if err != nil {
			return err
		}
		t.Go(func() error { return s.run(t.Context()) })
		return feedOnce(t.Context(), c, bodies)
	}, func(t *streamtest.Trial[mailbox], c stream.Client, m *mailbox) {
		t.Resume()
		t.Expect(streamtest.ExactlyOnce("meter"), streamtest.NoDuplicates(Invoices.Topic), streamtest.AtLeastOnce(WarnOfQuota.Topic))
		want.check(t, c)
		for _, customer := range want.warnings {
			if !slices.Contains(m.warned, customer) { // each is enqueued once, but its job may run twice
				t.Errorf("%s has got no warning", customer)
			}
		}
	}, streamtest.WithFaults())
}

// feedOnce sends the plans and the bodies. Its producer has a name, so a second call sends only what the first has not.
func feedOnce(ctx context.Context, c stream.Client, bodies [][]byte) error {
	producer, err := c.NewProducer(ctx, stream.ProducerConfig{Name: "feed"})
	if err != nil {
		return err
	}
	defer producer.Close(ctx)

	plan, _ := json.Marshal(testPlan)
	var plans, events []stream.Record
	for i, customer := range customers {
		plans = append(plans, stream.Record{Topic: Plans.Topic, Key: []byte(customer), Value: plan, Sequence: int64(i + 1)})
	}
	for i, body := range bodies {
		events = append(events, stream.Record{Topic: Events.Topic, Value: body, Sequence: int64(i + 1)})
	}
	if _, err := producer.ProduceAll(ctx, plans, nil); err != nil {
		return err
	}
	for some := range slices.Chunk(events, 50) {
		if _, err := producer.ProduceAll(ctx, some, nil); err != nil {
			return err
		}
		time.Sleep(time.Second)
	}
	return nil
}

// books is what the meter should make of some bodies.
type books struct {
	totals     map[string]int64  // by customer
	invoices   map[string]Line   // by hourKey
	warnings   map[string]string // the customers, by hourKey
	late, dead int
}

// booksOf computes them without a processor. An hour is closed once an event has passed the end of its grace.
func booksOf(bodies [][]byte) books {
	b := books{totals: map[string]int64{}, invoices: map[string]Line{}, warnings: map[string]string{}}
	seen := map[string]bool{}
	var clock time.Time
	isClosed := func(hour time.Time) bool { return !clock.Before(hour.Add(time.Hour + Hourly.Grace)) }
	for _, body := range bodies {
		var e Event
		if json.Unmarshal(body, &e) != nil {
			b.dead++
			continue
		}
		if seen[e.ID] {
			continue
		}
		seen[e.ID] = true
		b.totals[e.Customer] += e.Amount
		if e.At.After(clock) {
			clock = e.At
		}

		hour := e.At.Truncate(time.Hour)
		if isClosed(hour) {
			b.late++
			continue
		}
		key := hourKey(e.Customer, hour)
		amount := b.invoices[key].Amount + e.Amount
		b.invoices[key] = Line{e.Customer, hour, amount, amount * testPlan.CentsEach}
		if amount > testPlan.HourlyQuota {
			b.warnings[key] = e.Customer
		}
	}
	maps.DeleteFunc(b.invoices, func(_ string, line Line) bool { return !isClosed(line.Hour) })
	return b
}

// check compares the books with the meter's topics, and with the state of a new instance.
func (b books) check(t testing.TB, c stream.Client) {
	var lines []string
	for _, line := range b.invoices {
		encoded, _ := json.Marshal(line)
		lines = append(lines, string(encoded))
	}
	streamtest.RequireValuesInAnyOrder(t, streamtest.ReadAll(t, c, Invoices.Topic), lines...)
	for topic, want := range map[string]int{WarnOfQuota.Topic: len(b.warnings), "meter.late": b.late, "meter.dead": b.dead} {
		if got := len(streamtest.ReadAll(t, c, topic)); got != want {
			t.Errorf("%s has %d records, want %d", topic, got, want)
		}
	}

	meter, err := newMeter(c, testConfig(t), 1)
	if err != nil {
		t.Fatal(err)
	}
	streamtest.Go(t, meter.Run)
	for customer, want := range b.totals {
		if usage, err := usageOf(t.Context(), meter, customer); err != nil || usage.Total != want {
			t.Errorf("%s has used %d, want %d; the error is %v", customer, usage.Total, want, err)
		}
	}
}
