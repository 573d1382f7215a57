package reminders

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestBillingLosesNothing(t *testing.T) {
	t.Parallel() // it waits for most of its time
	streamtest.TortureService(t, streamtest.Service{
		Run:    Billing, // func(ctx context.Context, addr string) error
		Input:  map[string][]string{"orders": {"tea", "milk", "rice"}},
		Output: []string{"invoices"},
	})
}

func TestEachOrderIsPaidOnce(t *testing.T) {
	t.Parallel()
	var paid streamtest.State[[]string]
	streamtest.TortureService(t, streamtest.Service{
		Input: map[string][]string{"orders": {"tea", "milk"}},
		Run: func(ctx context.Context, addr string) error {
			return EachOrder(ctx, addr, func(order string) error {
				return paid.Do(ctx, func(orders *[]string) {
					if !slices.Contains(*orders, order) { // without this, the test fails
						*orders = append(*orders, order)
					}
				})
			})
		},
		Check: func(ctx context.Context, _ []stream.Record) error {
			var got []string
			if err := paid.View(ctx, func(orders *[]string) { got = slices.Clone(*orders) }); err != nil || len(got) == 2 {
				return err
			}
			return fmt.Errorf("these orders were paid: %q", got)
		},
	})
}

func TestBillingRetries(t *testing.T) {
	t.Parallel()
	k := streamtest.Kafka(t)
	streamtest.CreateTopic(t, k.Engine, "orders", 1)
	streamtest.CreateTopic(t, k.Engine, "invoices", 1)
	refusals := k.Refuse(t, streamtest.Match{Kind: "Produce", Topic: "invoices", Times: 1}, "NOT_ENOUGH_REPLICAS")

	streamtest.Go(t, func(ctx context.Context) error { return Billing(ctx, k.Addr) })
	streamtest.Produce(t, k.Engine, "orders", "tea")
	refusals.Wait(t, 1)
	streamtest.WaitCaughtUp(t, k.Engine, "billing")
	streamtest.RequireValues(t, streamtest.ReadAll(t, k.Engine, "invoices"), "invoice for tea")
}
