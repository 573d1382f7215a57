package otel

import (
	"cmp"
	"context"
	"errors"
	"slices"

	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
)

// NewProducer returns a producer that records a span "send TOPIC" for each record, until its acknowledgement, and puts
// that span into the headers. The parent is the span of the call's context, or else the one that the headers name.
// A job that enqueues itself begins a new trace; see NewQueue. Txn.Commit and Txn.Abort record the spans "commit" and "abort".
func (c *Client) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	inner, err := c.inner.NewProducer(ctx, config)
	if err != nil {
		return nil, err
	}
	p := &producer{Producer: inner, operations: c.newProducerOperations(), acks: config.Acks, unreported: c.unreported}
	if isState(config.TransactionalID) {
		return c.newStateProducer(p, config.TransactionalID), nil
	}
	return p, nil
}

// producerOperations are shared by a producer and its transactions.
type producerOperations struct {
	send          sending
	commit, abort *operation
}

func (c *Client) newProducerOperations() *producerOperations {
	return &producerOperations{
		send:   sending{c.newOperation("send", semconv.MessagingOperationTypeSend, "")},
		commit: c.newOperation("commit", semconv.MessagingOperationTypeSettle, ""),
		abort:  c.newOperation("abort", semconv.MessagingOperationTypeSettle, ""),
	}
}

type producer struct {
	stream.Producer
	operations *producerOperations
	acks       stream.Acks
	unreported *unreported // the client's
}

func (p *producer) Produce(ctx context.Context, r *stream.Record, callback func(stream.Receipt, error)) {
	var owner *producer
	if callback == nil && r != nil && cmp.Or(r.Acks, p.acks) != stream.AcksNone {
		owner = p
	}
	p.operations.send.produce(ctx, p.Producer, r, callback, owner)
}

func (p *producer) Flush(ctx context.Context) error {
	if err := p.Producer.Flush(ctx); err != nil {
		return err
	}
	return p.unreported.take(p)
}

func (p *producer) Close(ctx context.Context) error {
	return errors.Join(p.Producer.Close(ctx), p.unreported.take(p))
}

func (p *producer) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	return p.operations.send.produceSync(ctx, p.Producer, r)
}

func (p *producer) ProduceAll(ctx context.Context, rs []stream.Record, out []stream.Result) ([]stream.Result, error) {
	return p.operations.send.produceAll(ctx, p.Producer, rs, out)
}

func (p *producer) Begin(ctx context.Context) (stream.Txn, error) {
	inner, err := p.Producer.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return &transaction{Txn: inner, operations: p.operations}, nil
}

type transaction struct {
	stream.Txn
	operations *producerOperations
}

func (t *transaction) Produce(ctx context.Context, r *stream.Record, callback func(stream.Receipt, error)) {
	t.operations.send.produce(ctx, t.Txn, r, callback, nil)
}

func (t *transaction) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	return t.operations.send.produceSync(ctx, t.Txn, r)
}

func (t *transaction) ProduceAll(
	ctx context.Context, rs []stream.Record, out []stream.Result,
) ([]stream.Result, error) {
	return t.operations.send.produceAll(ctx, t.Txn, rs, out)
}

func (t *transaction) Commit(ctx context.Context) error {
	return endTxn(ctx, t.operations.commit, t.Txn.Commit)
}

func (t *transaction) Abort(ctx context.Context) error {
	return endTxn(ctx, t.operations.abort, t.Txn.Abort)
}

func endTxn(ctx context.Context, o *operation, end func(context.Context) error) error {
	ctx, call := o.start(orBackground(ctx), "")
	err := end(ctx)
	call.end(ctx, err)
	return err
}

// sending is the operation "send". Its methods are those of stream.Sender.
type sending struct{ *operation }

// hasNothingToDo reports whether there is neither an SDK nor a trace to pass on.
func (s sending) hasNothingToDo(ctx context.Context) bool {
	return s.client.placeholders.areInUse() && !trace.SpanContextFromContext(ctx).IsValid()
}

// produce leaves a failure that only the span has got to the Flush or Close of owner, unless that is nil.
func (s sending) produce(
	ctx context.Context, to stream.Sender, r *stream.Record, callback func(stream.Receipt, error), owner *producer,
) {
	ctx = orBackground(ctx)
	if r == nil || s.hasNothingToDo(ctx) {
		to.Produce(ctx, r, callback)
		return
	}
	own := *r
	call := s.begin(ctx, &own)
	isObserved := call.span.IsRecording() || !call.began.IsZero() || s.client.meters.sent.Enabled(ctx)
	if !isObserved { // a record without a callback is cheaper for the producer
		to.Produce(ctx, &own, callback)
		return
	}
	to.Produce(ctx, &own, func(receipt stream.Receipt, err error) {
		s.finish(ctx, call, receipt, err)
		if callback != nil {
			callback(receipt, err)
		} else if err != nil && owner != nil {
			owner.unreported.add(owner, err)
		}
	})
}

func (s sending) produceSync(ctx context.Context, to stream.Sender, r *stream.Record) (stream.Receipt, error) {
	ctx = orBackground(ctx)
	if r == nil || s.hasNothingToDo(ctx) {
		return to.ProduceSync(ctx, r)
	}
	own := *r
	call := s.begin(ctx, &own)
	receipt, err := to.ProduceSync(ctx, &own)
	s.finish(ctx, call, receipt, err)
	return receipt, err
}

// produceAll gives each record a span, since each has its own topic, outcome, and perhaps trace.
func (s sending) produceAll(
	ctx context.Context, to stream.Sender, rs []stream.Record, out []stream.Result,
) ([]stream.Result, error) {
	ctx = orBackground(ctx)
	if s.hasNothingToDo(ctx) {
		return to.ProduceAll(ctx, rs, out)
	}
	own := slices.Clone(rs)
	calls := make([]call, len(own))
	for i := range own {
		calls[i] = s.begin(ctx, &own[i])
	}
	out, err := to.ProduceAll(ctx, own, out)
	for i, call := range calls {
		result := stream.Result{Err: err}
		if i < len(out) { // a user's fake may return no results
			result = out[i]
		}
		s.finish(ctx, call, result.Receipt, result.Err)
	}
	return out, err
}

// begin starts the span of own, which is a copy of the caller's record, and replaces its headers.
//
// A forwarded record has a trace already. It stays in it unless the caller has a span of its own. The span of a batch
// with many traces does not count as one. Whichever is not the parent becomes a link.
func (s sending) begin(ctx context.Context, own *stream.Record) call {
	propagator := &s.client.propagator
	ambient := trace.SpanContextFromContext(ctx)
	extracted, link := propagator.extract(ctx, own.Headers)
	if link.IsValid() && (!ambient.IsValid() || isMixedBatch(ctx, ambient)) {
		ctx, link = extracted, ambient
	}
	if enqueuesItself(ctx, own) {
		ctx, link = withoutSpan(ctx), trace.SpanContextFromContext(ctx)
	}
	ctx, call := s.start(ctx, own.Topic, link)
	call.labels = call.labels.withKind(own.Headers)
	call.describeContent(own)
	own.Headers = propagator.inject(ctx, own.Headers)
	return call
}

func (s sending) finish(ctx context.Context, call call, receipt stream.Receipt, err error) {
	if call.span.IsRecording() {
		ctx = trace.ContextWithSpan(ctx, call.span) // for the metrics' exemplars
		if err == nil {
			call.describePosition(receipt.Partition, receipt.Offset)
		}
		if receipt.Duplicate {
			call.span.SetAttributes(duplicateKey.Bool(true))
		}
	}
	if sent := s.client.meters.sent; sent.Enabled(ctx) {
		sent.Add(ctx, 1, call.labels.measurementOf(err))
	}
	call.end(ctx, err)
}
