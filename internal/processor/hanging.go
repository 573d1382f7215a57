package processor

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// A Kafka broker's crash can leave a transaction hanging: open in a partition, although its coordinator has ended it. In the state topic
// or the group's offsets it would block the start of a term, and in an output the next commit would publish its records.

// loadPastHangingTxns ends the hanging transactions of earlier terms, and loads the state.
func (o *owner) loadPastHangingTxns(ctx context.Context) error {
	if o.host.isEmbedded {
		return o.follower.Load(ctx)
	}
	plan := client.TxnPlan{Partitions: []stream.TopicPartition{o.host.source.Partition()}, Group: o.host.config.Name}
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
	return o.follower.Load(ctx)
}

// abandonedInterval is how often a load looks for abandoned transactions.
const abandonedInterval = 10 * time.Second

// abortAbandonedTxns frees a long load from the transactions that the producer cannot end, because its id has expired since then.
func (o *owner) abortAbandonedTxns(ctx context.Context) {
	for o.host.isRemote && chans.Sleep(ctx, abandonedInterval) {
		err := internals.ClusterOf(o.host.client).AbortAbandonedTxns(ctx, o.host.source.Partition())
		if err != nil && ctx.Err() == nil {
			o.host.logger.Warn("processor cannot rule out a hanging transaction in its state topic", "error", err)
		}
	}
}

// planOf names the topics in which the producer ends its hanging transactions before a batch. A term's first batch also covers the
// earlier outputs, because Kafka tells only the next owner how a transaction has ended.
func (c *committer) planOf(b *batch) client.TxnPlan {
	if c.hasCommitted {
		return client.TxnPlan{Topics: b.outputTopics}
	}
	return client.TxnPlan{Topics: slices.Concat(b.outputTopics, b.checkpoint.Outputs)}
}
