package client

import (
	"cmp"
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/kafka"
)

// This file has what Runnel's own readers and writers need behind a slow link.

// Fetcher is a consumer whose records cross a network.
type Fetcher interface {
	// IsFetching reports whether committed records of the partition may be on their way. It is false if the partition is at its end
	// or behind an open transaction, or if its fetches fail.
	IsFetching(kafka.TopicPartition) bool
}

// reader is any consumer.
type reader interface {
	Position(kafka.TopicPartition) (int64, error)
}

// IsFetching is Fetcher.IsFetching for any consumer.
func IsFetching(consumer reader, tp kafka.TopicPartition) bool {
	fetcher, ok := consumer.(Fetcher)
	return ok && fetcher.IsFetching(tp)
}

// requestGrace is how long the requests within a poll may outlast its wait. The end of a request's context closes its connection, so
// short polls alone would never get an answer from a distant broker.
const requestGrace = 5 * time.Second

type pollParentKey struct{}

// LimitPoll returns the context for a poll that waits for records no longer than wait. Without records, that poll returns either nil
// or context.DeadlineExceeded.
func LimitPoll(ctx context.Context, consumer reader, wait time.Duration) (context.Context, context.CancelFunc) {
	limited, cancel := context.WithTimeout(ctx, wait)
	if _, ok := consumer.(Fetcher); ok {
		limited = context.WithValue(limited, pollParentKey{}, ctx)
	}
	return limited, cancel
}

// RelaxPoll returns the context and the wait with which a Fetcher polls. They differ from those given only after LimitPoll.
func RelaxPoll(ctx context.Context, wait time.Duration) (context.Context, time.Duration, context.CancelFunc) {
	parent, ok := ctx.Value(pollParentKey{}).(context.Context)
	if !ok {
		return ctx, wait, func() {}
	}
	deadline, _ := ctx.Deadline()
	relaxed, cancel := context.WithDeadline(parent, deadline.Add(requestGrace))
	return relaxed, min(wait, time.Until(deadline)), cancel
}

// TxnSize limits the bytes of a writer's transactions, so that they end within their timeout. It sets no limit until one has been
// slow. A nil TxnSize, which suits an engine, never sets one. It is safe for concurrent use.
type TxnSize struct {
	gauge gauge.Gauge
	// A gauge aims at a share of 10 seconds, and scale makes that the same share of the timeout. On a distant link, the round trips
	// of a transaction alone can exceed gauge.Target.
	scale float64
}

// NewTxnSize returns the TxnSize for a ProducerConfig.TransactionTimeout, which may be 0 for the default.
func NewTxnSize(timeout time.Duration) *TxnSize {
	timeout = min(cmp.Or(timeout, time.Minute), time.Minute) // beyond that, DeliveryTimeout may end first
	return &TxnSize{scale: OwnTransactionTimeout.Seconds() / timeout.Seconds()}
}

// Limit returns the size from which a transaction should take nothing more.
func (s *TxnSize) Limit() int {
	if s == nil {
		return gauge.Unlimited
	}
	return s.gauge.Limit()
}

// Ended learns from the outcome of a transaction.
func (s *TxnSize) Ended(bytes int, took time.Duration, err error) {
	if s != nil {
		s.gauge.Ended(bytes, time.Duration(s.scale*float64(took)), err)
	}
}

type withoutLagKey struct{}

// WithoutLag lets Admin.Groups leave out the lag of a consumer group, for which a cluster's client fetches a batch of each partition.
func WithoutLag(ctx context.Context) context.Context {
	return context.WithValue(ctx, withoutLagKey{}, true)
}

// NeedsLag reports false if a context comes from WithoutLag.
func NeedsLag(ctx context.Context) bool { return ctx.Value(withoutLagKey{}) == nil }
