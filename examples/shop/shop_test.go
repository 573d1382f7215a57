package shop_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/examples/shop"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Each order gets its invoice.
func TestHappyPath(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.Produce(t, eng, "orders", "1", "2")
	streamtest.Go(t, shop.Billing(eng, nil))
	streamtest.WaitCaughtUp(t, eng, "billing")
	streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "invoices"), "invoice 1", "invoice 2")
}

// A rebalance neither loses nor repeats an invoice.
func TestRebalanceInTheMiddle(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "orders", 2)
	streamtest.Produce(t, eng, "orders", "1", "2", "3")
	rebalance := sync.OnceFunc(func() { streamtest.Rebalance(t, eng, "billing") })
	streamtest.Go(t, shop.Billing(eng, rebalance))
	streamtest.WaitCaughtUp(t, eng, "billing")
	invoices := streamtest.ReadAll(t, eng, "invoices")
	streamtest.RequireValuesInAnyOrder(t, invoices, "invoice 1", "invoice 2", "invoice 3")
}

// An invoice that was written before a crash does not show twice.
func TestCrashBetweenProduceAndCommit(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.Produce(t, eng, "orders", "1")
	crash := func() { eng = streamtest.Restart(t, eng) }
	if err := shop.Billing(eng, crash)(t.Context()); !errors.Is(err, stream.ErrClosed) {
		t.Fatalf("the crashed service returned %v", err)
	}
	streamtest.Go(t, shop.Billing(eng, nil))
	streamtest.WaitCaughtUp(t, eng, "billing")
	streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "invoices"), "invoice 1")
}

// A handler that outlasts its transaction and its membership bills once.
func TestSlowHandler(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.Produce(t, eng, "orders", "1")
		stall := sync.OnceFunc(func() { time.Sleep(10 * time.Minute) })
		streamtest.Go(t, shop.Billing(eng, stall))
		streamtest.WaitCaughtUp(t, eng, "billing")
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "invoices"), "invoice 1")
	})
}

// An order that does not fit is refused, and the next one works.
func TestOrderOnAFullDisk(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "orders", 1)
	lift := streamtest.FillDisk(t, eng)
	if err := shop.Order(t.Context(), eng, "1"); !errors.Is(err, stream.ErrDiskFull) {
		t.Fatalf("on a full disk: %v", err)
	}
	lift()
	if err := shop.Order(t.Context(), eng, "2"); err != nil {
		t.Fatal(err)
	}
	streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "orders"), "2")
}

// A job that always fails ends as a dead letter, and no other does.
func TestPoisonJob(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		q, err := shop.OpenShipping(t.Context(), eng)
		if err != nil {
			t.Fatal(err)
		}
		streamtest.Go(t, q.Run)
		for _, order := range []string{"1", "not a number", "3"} {
			if _, err := shop.Ship.Enqueue(t.Context(), q, order); err != nil {
				t.Fatal(err)
			}
		}
		streamtest.WaitCaughtUp(t, eng, "shipping") // ten attempts, about two hours of backoff
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "dead"), `"not a number"`)
	})
}

func TestOrderSurvivesTheMachine(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "orders", 1)
		if err := shop.Order(t.Context(), eng, "1"); err != nil {
			t.Fatal(err)
		}
		eng = streamtest.LoseDisk(t, eng)
		streamtest.Go(t, shop.Billing(eng, nil))
		streamtest.WaitCaughtUp(t, eng, "billing")
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "invoices"), "invoice 1")
	}, streamtest.WithRemote(stream.Remote{Sync: true}))
}
