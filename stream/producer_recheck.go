package stream

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
)

// recheckWait implements bound.Caller.Recheck.
func (p *producer) recheckWait(ctx context.Context, topic, queueName string, _ time.Duration) error {
	if _, err := p.e.b.Catalog.Topic(topic); err != nil {
		return err
	}
	if err := p.checkUsable(ctx); err != nil {
		return err
	}
	isNamed := func(q *queue.Queue) bool { return q.Name() == queueName }
	if queueName != "" && !slices.ContainsFunc(p.e.b.Queues().QueuesOf(topic), isNamed) {
		return bound.ErrNotBounded
	}
	return nil
}

// checkUsable returns an error if the producer is fenced, or its open transaction can only be aborted.
func (p *producer) checkUsable(ctx context.Context) error {
	if p.named != nil {
		_, err := p.named.CheckEpoch(p.identity().Epoch)
		return err
	}
	tx := p.txn.Load()
	if tx == nil {
		return nil
	}
	if err := tx.checkNotAborted(); err != nil {
		return err
	}
	err := p.e.b.Transactions.CheckTxnOpen(ctx, p.c.TransactionalID, tx.id)
	if errors.Is(err, kafka.ErrNoTxn) { // the record would be its first
		return nil
	}
	return err
}
