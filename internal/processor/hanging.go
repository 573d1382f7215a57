package processor

import (
	"context"
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// A Kafka broker's crash can leave a transaction hanging: open in a partition, although its coordinator has ended it. In the state topic
// or the group's offsets it would block the start of a term, and in an output the next commit would publish its records.

// loadPastHangingTxns ends the hanging transactions of earlier terms, and loads the state.
func (o *owner) loadPastHangingTxns(ctx context.Context) error {
	if !o.isRemote {
		return o.load(ctx)
	}
	plan := client.TxnPlan{Partitions: []stream.TopicPartition{o.statePartition()}, Group: o.config.Name}
	empty, err := o.producer.Begin(plan.Mark(ctx))
	if err != nil {
		return err
	}
	if err := empty.Abort(ctx); err != nil {
		return err
	}

	var watching sync.WaitGroup
	defer watching.Wait()
	loading, stop := context.WithCancel(ctx)
	defer stop()
	watching.Go(func() { o.abortAbandonedTxns(loading) })
	return o.load(ctx)
}

// abortAbandonedTxns frees a long load from the transactions that the producer cannot end, because its id has expired since then.
func (o *owner) abortAbandonedTxns(ctx context.Context) {
	for chans.Sleep(ctx, progressInterval) {
		err := internals.ClusterOf(o.client).AbortAbandonedTxns(ctx, o.statePartition())
		if err != nil && ctx.Err() == nil {
			o.logger.Warn("processor cannot rule out a hanging transaction in its state topic", "error", err)
		}
	}
}
