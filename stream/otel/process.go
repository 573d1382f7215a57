package otel

import (
	"context"

	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"

	"github.com/runnelmq/runnel/stream"
)

// Process records a span "process TOPIC" from each call of fn to the end of its transaction. fn's context has that span. The span links
// to the records' spans, and joins their trace if all records have the same trace. To keep an output in the trace of its input in any
// case, send it with the context that Client.Context returns for the input's headers. Do not copy the input's headers to the output,
// since they may hold a job's id.
func (c *Client) Process(
	ctx context.Context, config stream.ProcessConfig,
	fn func(ctx context.Context, tx stream.Txn, rs []stream.Record) error,
) error {
	if fn == nil {
		return c.inner.Process(ctx, config, nil)
	}
	process := c.newOperation("process", semconv.MessagingOperationTypeProcess, config.Consumer.Group)
	output := c.newProducerOperations()

	// The function and OnTxnEnd take turns on one goroutine.
	var endSpan func(stream.TxnOutcome) // nil unless the function has returned and its transaction is open
	onTxnEnd := config.OnTxnEnd
	config.OnTxnEnd = func(outcome stream.TxnOutcome) {
		if endSpan != nil {
			endSpan(outcome)
			endSpan = nil
		}
		if onTxnEnd != nil {
			onTxnEnd(outcome)
		}
	}
	return c.inner.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) (err error) {
		ctx, call := process.startBatch(ctx, rs)
		call.guard(ctx, func() { err = fn(ctx, &transaction{Txn: tx, operations: output}, rs) })
		endSpan = func(outcome stream.TxnOutcome) {
			call.span.SetAttributes(txnOutcomeKey.String(outcome.String()))
			call.end(ctx, txnFailure(outcome, err))
		}
		return err
	})
}

// txnFailure returns why a transaction has not committed, or nil. err is the function's.
func txnFailure(outcome stream.TxnOutcome, err error) error {
	switch {
	case err != nil:
		return err
	case outcome == stream.TxnAborted:
		return stream.ErrTxnAborted
	case outcome == stream.TxnUnknown:
		return stream.ErrOutcomeUnknown
	}
	return nil
}
