package client

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
)

// TxnPlan tells Producer.Begin where a transaction will write. On Kafka, Begin then ends the producer's hanging transactions there,
// which it could not do later without aborting the new one. The plan travels in the context, so that it passes through wrappers.
type TxnPlan struct {
	// Partitions must be available, or Begin fails.
	Partitions []kafka.TopicPartition
	// Topics stand for those of their partitions that are available.
	Topics []string
	// Group is the group whose offsets the transaction commits, or "".
	Group string
}

type txnPlanKey struct{}

// Mark returns the context for Begin.
func (p TxnPlan) Mark(ctx context.Context) context.Context {
	return context.WithValue(ctx, txnPlanKey{}, p)
}

// TxnPlanOf returns the mark of a context, and whether it has one.
func TxnPlanOf(ctx context.Context) (TxnPlan, bool) {
	plan, ok := ctx.Value(txnPlanKey{}).(TxnPlan)
	return plan, ok
}
