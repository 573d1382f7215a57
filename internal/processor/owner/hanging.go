package owner

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// A Kafka broker's crash can leave a transaction hanging: open in a partition, although its coordinator has ended it. In the state topic
// or the group's offsets it would block the start of a term, and in an output the next commit would publish its records.
//
// Kafka tells only the next producer how a transaction has ended. So each checkpoint says where the committed output begins. Nothing can
// vouch for a transaction in the state topic itself, so an owner leaves Kafka's memory alone while that topic is away.

// takeOver creates the owner's producer, which fences the last owner.
func (o *owner) takeOver(ctx context.Context) (stream.Producer, error) {
	if !o.host.IsEmbedded {
		if _, err := o.host.Source.End(ctx); err != nil && !errors.Is(err, stream.ErrUnknownTopic) { // the load explains that error
			return nil, err
		}
	}
	return o.host.Client.NewProducer(o.termsAtBounds().Mark(ctx), o.transactionalConfig())
}

// loadPastHangingTxns ends the hanging transactions of earlier terms, and loads the state.
func (o *owner) loadPastHangingTxns(ctx context.Context) error {
	if o.host.IsEmbedded {
		return o.follower.Load(ctx)
	}
	plan := client.TxnPlan{Partitions: []stream.TopicPartition{o.host.Source.Partition()}, Group: o.host.Config.Name}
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
	for o.host.IsRemote && chans.Sleep(ctx, abandonedInterval) {
		err := internals.ClusterOf(o.host.Client).AbortAbandonedTxns(ctx, o.host.Source.Partition())
		if err != nil && ctx.Err() == nil {
			o.host.Logger.Warn("processor cannot rule out a hanging transaction in its state topic", "error", err)
		}
	}
}

// planOf says where the producer ends its hanging transactions before a batch. A term's first batch also covers the earlier outputs.
func (c *committer) planOf(b *batch) client.TxnPlan {
	plan := client.TxnPlan{
		Partitions:  []stream.TopicPartition{c.host.Source.Partition()},
		Topics:      b.outputTopics,
		Unconfirmed: &client.Unconfirmed{Starts: c.store.Mark().Checkpoint.Unconfirmed.ByPartition()},
	}
	if !c.hasCommitted {
		plan.Topics = slices.Concat(b.outputTopics, b.checkpoint.Outputs)
	}
	return plan
}

// outputStarts collects the offset at which a transaction's output begins in each partition. It is safe for concurrent use.
type outputStarts struct {
	mu      sync.Mutex
	offsets map[stream.TopicPartition]int64
}

// callback returns a producer's callback that also calls next, which may be nil.
func (s *outputStarts) callback(next func(stream.Receipt, error)) func(stream.Receipt, error) {
	s.offsets = map[stream.TopicPartition]int64{}
	return func(r stream.Receipt, err error) {
		if next != nil {
			next(r, err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		tp := stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		if _, isKnown := s.offsets[tp]; !isKnown && err == nil {
			s.offsets[tp] = r.Offset
		}
	}
}

// after returns the Unconfirmed of a checkpoint, given what is left of the last. All callbacks must have run.
func (s *outputStarts) after(left *client.Unconfirmed) form.Starts {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[stream.TopicPartition]int64{}
	maps.Copy(all, left.Starts)
	maps.Copy(all, s.offsets)
	return form.StartsOf(all)
}
