package client

import (
	"context"
	"maps"
	"slices"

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
	// Unconfirmed is nil unless the writer keeps an account of its commits.
	Unconfirmed *Unconfirmed
}

// Unconfirmed is a writer's account of the commits whose markers Kafka may have skipped. The writer stores it in each transaction, and
// so knows the outcome of a hanging one after Kafka has forgotten it.
type Unconfirmed struct {
	// Starts has the offset at which such a commit begins in a partition. Any other transaction that hangs was aborted. If Starts is
	// nil, nothing is known. Begin deletes the partitions in which no transaction hangs.
	Starts map[kafka.TopicPartition]int64
	// IsNeeded is set by Begin if the server can skip markers.
	IsNeeded bool
}

// Drop deletes partitions from the account, which may be nil.
func (u *Unconfirmed) Drop(isSettled func(kafka.TopicPartition) bool) {
	if u != nil {
		maps.DeleteFunc(u.Starts, func(tp kafka.TopicPartition, _ int64) bool { return isSettled(tp) })
	}
}

// AllTopics returns Topics and those of Unconfirmed, each once.
func (p TxnPlan) AllTopics() []string {
	topics := slices.Clone(p.Topics)
	if p.Unconfirmed != nil {
		for tp := range p.Unconfirmed.Starts {
			topics = append(topics, tp.Topic)
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics)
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
