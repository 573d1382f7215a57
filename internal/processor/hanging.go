package processor

import (
	"context"
	"slices"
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
	if o.isEmbedded {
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
	for o.isRemote && chans.Sleep(ctx, progressInterval) {
		err := internals.ClusterOf(o.client).AbortAbandonedTxns(ctx, o.statePartition())
		if err != nil && ctx.Err() == nil {
			o.logger.Warn("processor cannot rule out a hanging transaction in its state topic", "error", err)
		}
	}
}

// maxOutputs is how many topics a checkpoint lists.
const maxOutputs = 16

// recentOutputs returns the Outputs of a batch's checkpoint, given those of the last.
func (t *term) recentOutputs(b *batch, last []string) []string {
	if t.isEmbedded {
		return nil
	}
	recent := slices.Clone(b.outputTopics)
	for _, topic := range last {
		if !slices.Contains(recent, topic) {
			recent = append(recent, topic)
		}
	}
	return recent[:min(len(recent), maxOutputs)]
}

// planOf names the topics in which the producer ends its hanging transactions before a batch. A term's first batch also covers the
// earlier outputs, because Kafka tells only the next owner how a transaction has ended.
func (t *term) planOf(b *batch) client.TxnPlan {
	if t.hasCommitted {
		return client.TxnPlan{Topics: b.outputTopics}
	}
	return client.TxnPlan{Topics: slices.Concat(b.outputTopics, b.checkpoint.Outputs)}
}
