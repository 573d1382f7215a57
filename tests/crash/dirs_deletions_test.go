package crash

import (
	"context"
	"maps"
	"testing"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oldDeletions names the directory of a killed engine with a processor's state. Its last transaction only deletes a key, so it has the
// header runnel.deletes. Its checkpoints list unconfirmed output, as on Kafka. The first archive has the number firstWithDeletions.
const (
	oldDeletions       = "deletions"
	firstWithDeletions = 24
)

var oldStock = state.Table[int]{Name: "stock"}

// markerSkipper is a client whose producers say that markers may be skipped, and confirm none.
type markerSkipper struct{ stream.Client }

type skippingProducer struct{ stream.Producer }

func (c markerSkipper) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	return skippingProducer{p}, err
}

func (p skippingProducer) Begin(ctx context.Context) (stream.Txn, error) {
	if plan, _ := client.TxnPlanOf(ctx); plan.Unconfirmed != nil {
		plan.Unconfirmed.IsNeeded = true
	}
	return p.Producer.Begin(ctx)
}

// updateOldStock runs the processor for one Update, and returns its last record, which is a checkpoint.
func updateOldStock(t *testing.T, c stream.Client, fn func(tx *state.Tx)) stream.Record {
	p := kit.Must(state.New(markerSkipper{c}, state.Config{Name: "shop"}))(t)
	stop := streamtest.Go(t, p.Run)
	kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		fn(tx)
		return nil
	}))
	stop()
	records := streamtest.ReadAll(t, c, "_runnel_state.shop")
	return records[len(records)-1]
}

func makeOldDeletionsDir(t *testing.T, dir string) {
	makeFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		updateOldStock(t, c, func(tx *state.Tx) {
			oldStock.Put(tx, "tea", 3)
			oldStock.Put(tx, "rum", 1)
			state.Output[int]{Topic: "orders"}.Produce(tx, "tea", 3)
		})
		last := updateOldStock(t, c, func(tx *state.Tx) { oldStock.Delete(tx, "rum") })
		kit.Eq(t, "the checkpoint's header", last.Headers[0].Key, "runnel.deletes")
	})
}

func openOldDeletions(t *testing.T, dir string) {
	openFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		var stock map[string]int
		last := updateOldStock(t, c, func(tx *state.Tx) {
			stock = maps.Collect(oldStock.Scan(tx, state.Range{}))
			oldStock.Put(tx, "tea", 4)
		})
		kit.Eq(t, "F15: the stock", stock, map[string]int{"tea": 3})
		kit.Contains(t, string(last.Value), `"unconfirmed":{"orders":{"0":0}}`)
	})
}
