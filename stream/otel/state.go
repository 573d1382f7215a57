package otel

import (
	"context"
	"strings"

	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"

	"github.com/runnelmq/runnel/stream"
)

// isState reports whether a topic or a transactional id is that of a processor's state.
func isState(name string) bool { return strings.HasPrefix(name, statePrefix) }

const statePrefix = "_runnel_state."

// stateProducer is the transactional producer of a processor of package state, which looks for its two methods Trace….
type stateProducer struct {
	*producer
	process *operation
}

func (c *Client) newStateProducer(p *producer, transactionalID string) *stateProducer {
	name := strings.TrimPrefix(transactionalID, statePrefix)
	name, _, _ = strings.Cut(name, "@") // the number of a shard follows
	return &stateProducer{p, c.newOperation("process", semconv.MessagingOperationTypeProcess, name)}
}

// TraceHandler calls handle with a span in the trace of a record. The poll has counted the record as consumed.
func (p *stateProducer) TraceHandler(ctx context.Context, r *stream.Record, handle func(context.Context) error) (err error) {
	ctx, carried := p.process.client.propagator.extract(ctx, r.Headers)
	if p.process.client.placeholders.areInUse() {
		return handle(ctx)
	}
	ctx, call := p.process.start(ctx, r.Topic, carried)
	call.describeRecord(r)
	call.guard(ctx, func() { err = handle(ctx) })
	call.end(ctx, err)
	return err
}

// TraceOutput returns the headers with the trace of ctx, unless they have one.
func (p *stateProducer) TraceOutput(ctx context.Context, headers []stream.Header) []stream.Header {
	propagator := &p.process.client.propagator
	if propagator.spanOf(headers).IsValid() {
		return headers
	}
	return propagator.inject(ctx, headers)
}

func (p *stateProducer) Begin(ctx context.Context) (stream.Txn, error) {
	inner, err := p.Producer.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return stateTransaction{&transaction{Txn: inner, operations: p.operations}}, nil
}

// stateTransaction traces only a processor's output. Its context is that of Run, whose span must not replace the trace in the headers.
type stateTransaction struct{ *transaction }

func (t stateTransaction) senderOf(r *stream.Record) stream.Sender {
	if r != nil && isState(r.Topic) {
		return t.Txn
	}
	return t.transaction
}

func (t stateTransaction) Produce(ctx context.Context, r *stream.Record, callback func(stream.Receipt, error)) {
	t.senderOf(r).Produce(withoutSpan(ctx), r, callback)
}

func (t stateTransaction) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	return t.senderOf(r).ProduceSync(withoutSpan(ctx), r)
}
