package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
)

// The numbers of the orders that get stuck, each in another way. Search the page for "order-" to see them all.
const (
	smooth       = iota + 1 // succeeds
	declined                // is dead in a step
	unapproved              // waits for a signal
	noLabel                 // waits for a grandchild that keeps failing
	bankIsDown              // keeps failing in a step, and holds the key of its customer
	sameCustomer            // waits for that key
	slowToShip              // sleeps after two failed attempts
	noRefund                // is cancelled, and its refund is dead
	unanswered              // waits for a message
)

var (
	order   = job.Kind[int]{Name: "order", Key: customerOf}
	parcel  = job.Kind[[2]int]{Name: "parcel"} // of an order, with its own number
	label   = job.Kind[[2]int]{Name: "label", MaxAttempts: 1000}
	refund  = job.Kind[int]{Name: "refund"}
	restock = job.Kind[int]{Name: "restock"}
	report  = job.Kind[string]{Name: "report"}
)

func customerOf(n int) string {
	if n == sameCustomer {
		n = bankIsDown
	}
	return fmt.Sprint("customer-", n)
}

// fulfil runs the shop's workflows, and a report every minute.
func fulfil(ctx context.Context, eng *stream.Engine) error {
	q, err := job.Open(ctx, eng, job.Config{
		Name: "fulfilment", Workers: 8,
		Queue:  stream.QueueConfig{PerKey: 1, KeepValues: true, HoldLateUndos: true}, // its undos go by the number of the order
		Logger: slog.New(slog.DiscardHandler),                                        // the failures are on the page
	})
	if err != nil {
		return err
	}
	order.Handle(q, func(ctx context.Context, j *job.Job[int]) error { return runOrder(ctx, q, j.Args) })
	parcel.Handle(q, func(ctx context.Context, j *job.Job[[2]int]) error { return packParcel(ctx, q, j.Args) })
	label.Handle(q, printLabel)
	restock.Handle(q, func(context.Context, *job.Job[int]) error { return nil })
	refund.Handle(q, func(_ context.Context, j *job.Job[int]) error {
		if j.Args == noRefund {
			return stream.Reject(errors.New("the card has been closed"))
		}
		return nil
	})
	report.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		if rand.IntN(4) == 0 {
			return stream.Reject(errors.New("the warehouse has not sent its figures"))
		}
		return j.Finish(ctx, j.Args+".pdf")
	})

	for n := smooth; n <= unanswered; n++ {
		deadline := stream.NotAfter(time.Now().Add(30 * 24 * time.Hour))
		if _, err := order.Enqueue(ctx, q, n, stream.JobID(fmt.Sprint("order-", n)), deadline); err != nil {
			return err
		}
	}
	sales, err := report.Record(q, "sales")
	if err != nil {
		return err
	}
	schedule := cron.Job{Name: "sales-report", Schedule: "* * * * *"}.WithRecord(sales)

	ended := make(chan error, 2)
	go func() { ended <- q.Run(ctx) }()
	go func() { ended <- cron.Run(ctx, eng, cron.Config{Jobs: []cron.Job{schedule}}) }()
	return <-ended
}

func runOrder(ctx context.Context, q *job.Queue, n int) error {
	if err := undoWith(ctx, q, restock, n); err != nil {
		return err
	}
	if err := step(ctx, "reserve", "shelf 12", nil); err != nil {
		return err
	}
	if err := undoWith(ctx, q, refund, n); err != nil {
		return err
	}
	if err := step(ctx, "charge", fmt.Sprint("receipt-", 7000+n), func() error { return charge(n) }); err != nil {
		return err
	}
	if err := clarify(ctx, n); err != nil {
		return err
	}

	var parcels []stream.Record
	for i := range 2 {
		record, err := parcel.Record(q, [2]int{n, i}, stream.JobID(fmt.Sprintf("parcel-%d-%d", n, i+1)))
		if err != nil {
			return err
		}
		parcels = append(parcels, record)
	}
	if _, err := job.All[struct{}](ctx, "parcels", parcels...); err != nil {
		return err
	}
	if err := step(ctx, "book courier", "tomorrow 9:00", nil); err != nil {
		return err
	}
	if n == slowToShip {
		if err := job.Sleep(ctx, "until delivery", 72*time.Hour); err != nil {
			return err
		}
	}
	return step(ctx, "ask for a review", "sent", nil)
}

// chargeFailures counts them for each order. Only that order's handler uses its element.
var chargeFailures [unanswered + 1]int

func charge(n int) error {
	switch {
	case n == declined:
		return stream.Reject(errors.New("the card was declined"))
	case n == bankIsDown:
		return errors.New("POST https://bank.example/charges: 503 Service Unavailable")
	case (n == noLabel || n == slowToShip) && chargeFailures[n] < 2:
		chargeFailures[n]++
		return errors.New("POST https://bank.example/charges: 429 Too Many Requests")
	}
	return nil
}

// clarify is what some orders need before they are packed.
func clarify(ctx context.Context, n int) (err error) {
	switch n {
	case unapproved:
		_, err = job.Await[bool](ctx, "approval", 48*time.Hour)
	case unanswered:
		_, err = job.Receive[string](ctx, "new address", "customer", 7*24*time.Hour)
	case noRefund:
		err = job.Abort(errors.New("the tea is sold out"))
	}
	return err
}

func packParcel(ctx context.Context, q *job.Queue, numbers [2]int) error {
	if err := step(ctx, "pack", "1.2 kg", nil); err != nil {
		return err
	}
	record, err := label.Record(q, numbers, stream.JobID(fmt.Sprintf("label-%d-%d", numbers[0], numbers[1]+1)))
	if err != nil {
		return err
	}
	_, err = job.All[struct{}](ctx, "label", record)
	return err
}

func printLabel(_ context.Context, j *job.Job[[2]int]) error {
	if j.Args == [2]int{noLabel, 1} {
		return errors.New("printer 2 is out of paper")
	}
	return nil
}

func undoWith(ctx context.Context, q *job.Queue, kind job.Kind[int], n int) error {
	record, err := kind.Record(q, n)
	if err != nil {
		return err
	}
	return job.Undo(ctx, kind.Name, record)
}

// step stands for a call to another service. It takes a moment, and returns the result unless fail, which may be nil, has an error.
func step(ctx context.Context, name, result string, fail func() error) error {
	_, err := job.Try(ctx, name, job.Retry{MaxAttempts: -1}, func(context.Context) (string, error) {
		time.Sleep(time.Duration(100+rand.IntN(400)) * time.Millisecond)
		if fail == nil {
			return result, nil
		}
		return result, fail()
	})
	return err
}
