package main

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/state"
)

// Event says that a customer has used something. A client that is unsure sends it again, with the same ID.
type Event struct {
	ID, Customer string
	Amount       int64
	At           time.Time // an event without it is a dead letter
}

// Plan is what a customer has bought.
type Plan struct{ HourlyQuota, CentsEach int64 }

// Line is a line of an invoice.
type Line struct {
	Customer      string
	Hour          time.Time
	Amount, Cents int64
}

var (
	Events   = state.Input[Event]{Topic: "events", Time: func(e Event) time.Time { return e.At }}
	Plans    = state.Lookup[Plan]{Topic: "plans"}
	Invoices = state.Output[Line]{Topic: "invoices"}

	Seen   = state.Table[bool]{Name: "seen", Keep: 48 * time.Hour}
	Totals = state.Table[int64]{Name: "totals"}
	Hourly = state.Window[int64]{Name: "hourly", Size: time.Hour, Grace: 5 * time.Minute}

	WarnOfQuota = job.Kind[string]{Name: "warn-of-quota", Topic: "notices"}
)

// newMeter returns a processor that is ready to run. The key of an event is its customer, so each customer has one shard.
func newMeter(c stream.Client, config state.Config, shards int) (*state.Shards, error) {
	return state.NewShards(c, config, shards, func(p *state.Processor) {
		Plans.Follow(p)
		Events.Handle(p, count)
		Hourly.Handle(p, bill)
	})
}

// count adds an event to its customer's total and to its hour. One that is late for its hour is in the total, and in the topic meter.late.
func count(ctx context.Context, tx *state.Tx, r state.Record[Event]) error {
	e := r.Value
	if e.ID == "" || e.Customer == "" || e.Amount <= 0 {
		return stream.Reject(errors.New("an event needs an ID, a Customer and a positive Amount"))
	}
	if _, isRepeated := Seen.Get(tx, e.ID); isRepeated {
		return nil
	}
	Seen.Put(tx, e.ID, true)

	total, _ := Totals.Get(tx, e.Customer)
	Totals.Put(tx, e.Customer, total+e.Amount)
	sum, isLate := Hourly.Add(tx, e.Customer, r.Time, func(sum *int64) { *sum += e.Amount })

	plan, hasPlan := Plans.Get(tx, e.Customer)
	if isLate || !hasPlan || sum <= plan.HourlyQuota || sum-e.Amount > plan.HourlyQuota {
		return nil
	}
	warning, err := WarnOfQuota.Record(nil, e.Customer, stream.JobID(hourKey(e.Customer, r.Time)))
	if err != nil {
		return stream.Reject(err)
	}
	tx.Produce(warning)
	return nil
}

// bill writes the invoice line of an hour that is over.
func bill(ctx context.Context, tx *state.Tx, hour state.Windowed[int64]) error {
	plan, _ := Plans.Get(tx, hour.Key)
	Invoices.Produce(tx, hourKey(hour.Key, hour.Start), Line{hour.Key, hour.Start, hour.Value, hour.Value * plan.CentsEach})
	return nil
}

// hourKey is the same each time that an hour is computed, as after a restore. So it lets the receiver drop a repeat.
func hourKey(customer string, at time.Time) string {
	return customer + "@" + at.UTC().Format("2006-01-02T15")
}

// Usage is the answer to "what has this customer used?".
type Usage struct{ Total, ThisHour int64 }

func usageOf(ctx context.Context, meter *state.Shards, customer string) (u Usage, _ error) {
	err := meter.For(customer).View(ctx, func(v *state.View) error {
		u.Total, _ = Totals.Get(v, customer)
		hour, _ := Hourly.Get(v, customer, time.Now())
		u.ThisHour = hour.Value
		return nil
	})
	return u, err
}
