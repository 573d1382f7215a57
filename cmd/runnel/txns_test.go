package main

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// openTxn leaves a transaction open, with its id as a record in orders-0.
func openTxn(t *testing.T, e *stream.Engine, id string) stream.Txn {
	config := stream.ProducerConfig{TransactionalID: id, Partitioner: stream.ManualPartitioner()}
	tx := kit.Must(kit.Must(e.NewProducer(t.Context(), config))(t).Begin(t.Context()))(t)
	kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "orders", Value: []byte(id)}))(t)
	return tx
}

// Ended transactions are listed, and aborting them changes nothing.
func TestTxns(t *testing.T) {
	kit.Slow(t)
	transcripts(t, "txns", func(t *testing.T, e *stream.Engine) {
		fillOrders(t, e)
		kit.Check(t, openTxn(t, e, "paid").Commit(t.Context()))
		kit.Check(t, openTxn(t, e, "failed").Abort(t.Context()))
		for _, id := range []string{"paid", "failed"} { // otherwise the states stay Prepare… for a second
			kit.Must(e.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: id}))(t)
		}
	})
}

// Aborting a transaction in the running program frees the records behind it.
func TestTxnsAbort(t *testing.T) {
	f := newFixture(t, socket, fillOrders)
	stuck := openTxn(t, f.engine, "stuck")
	kit.Check(t, openTxn(t, f.engine, "paid").Commit(t.Context()))
	f.transcript("txns.live")
	kit.Eq(t, "the producer must abort", stream.NeedsAbort(stuck.Commit(t.Context())), true)
}
