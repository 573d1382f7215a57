package otel_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestPollLinksToTheSenders(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		sent := []trace.SpanContext{r.order(), r.order(), r.order()}
		config := billing()
		config.MaxWait = time.Second
		c := kit.Must(r.NewConsumer(t.Context(), config))(t)
		rs := kit.Must(c.Poll(t.Context(), 2))(t)
		kit.Must(c.PollInto(t.Context(), make([]stream.Record, 9)))(t)
		kit.Must(c.Poll(t.Context(), 2))(t) // an empty poll leaves no span
		r.spans("poll", 0)

		polls := r.spans("poll orders", 2)
		wantLinks(t, polls[0], sent[:2]...)
		wantLinks(t, polls[1], sent[2])
		wantAttributes(t, polls[0], map[string]string{
			"messaging.operation.type": "receive", "messaging.batch.message_count": "2",
			"messaging.consumer.group.name": "billing",
		})
		kit.Eq(t, "span", trace.SpanContextFromContext(r.Context(t.Context(), rs[1].Headers)).SpanID(), sent[1].SpanID())

		kit.Check(t, c.Unsubscribe())
		for _, err := range c.Records(t.Context()) {
			kit.Eq(t, "no subscription", errors.Is(err, stream.ErrNoSubscription), true)
		}
		r.spans("poll", 1)
	})
}

// The loop's body is a span, and a record that it forwards without any context continues from there.
func TestRecordsSurroundsTheBody(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		sent := r.order()
		config := billing()
		config.Borrow = true
		var found trace.SpanContext
		for record, err := range kit.Must(r.NewConsumer(t.Context(), config))(t).Records(t.Context()) {
			kit.Check(t, err)
			found = trace.SpanContextFromContext(r.Context(t.Context(), record.Headers))
			time.Sleep(time.Second)
			record.Topic = "bills"
			kit.Must(r.producer().ProduceSync(t.Context(), &record))(t)
			break
		}
		body := r.spans("process orders", 1)[0]
		wantParent(t, body, sent)
		kit.Eq(t, "span of Context", found.SpanID(), body.SpanContext().SpanID())
		kit.Eq(t, "covers the body", body.EndTime().Sub(body.StartTime()) >= time.Second, true)
		forwarded := r.spans("send bills", 1)[0]
		wantParent(t, forwarded, body.SpanContext())
		for topic, want := range map[string]trace.SpanContext{"orders": sent, "bills": forwarded.SpanContext()} {
			kit.Eq(t, topic, streamtest.ReadAll(t, r.engine, topic)[0].Headers, []stream.Header{traceparent(want)})
		}
	})
}

// A panic in the body ends the span and goes on, and a deferred Close still commits nothing.
func TestPanicInTheBodyOfBatches(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		first, second := r.order(), r.order()
		func() {
			defer func() { kit.Eq(t, "panic", recover(), any("boom")) }()
			c := kit.Must(r.NewConsumer(t.Context(), billing()))(t)
			defer c.Close(t.Context())
			for range c.Batches(t.Context(), 2, time.Second) {
				panic("boom")
			}
		}()
		body := r.spans("process orders", 1)[0]
		wantLinks(t, body, first, second)
		wantAttributes(t, body, map[string]string{"error.type": "panic"})
		kit.Eq(t, "commits", len(kit.Must(r.Admin().Groups(t.Context(), "billing"))(t)[0].Offsets), 0)
	})
}

type transform = func(context.Context, stream.Txn, []stream.Record) error

// process runs fn for a minute, and returns the outcomes of its transactions.
func (r *rig) process(fn transform) (outcomes []stream.TxnOutcome) {
	config := stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "billing-1", TransactionTimeout: 10 * time.Second},
		Consumer: billing(),
		OnTxnEnd: func(o stream.TxnOutcome) { outcomes = append(outcomes, o) },
	}
	stop := streamtest.Go(r.t, func(ctx context.Context) error { return r.Process(ctx, config, fn) })
	time.Sleep(time.Minute)
	stop()
	return outcomes
}

// The span of Process lasts until the commit, so it shows one that fails.
func TestProcessJoinsTheOnlyTrace(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		sent := r.order()
		calls := 0
		outcomes := r.process(func(ctx context.Context, tx stream.Txn, _ []stream.Record) error {
			tx.Produce(ctx, &stream.Record{Topic: "bills"}, nil)
			if calls++; calls == 1 {
				time.Sleep(20 * time.Second) // the transaction times out
			}
			return nil
		})
		kit.Eq(t, "outcomes", outcomes, []stream.TxnOutcome{stream.TxnAborted, stream.TxnCommitted})
		for i, s := range r.spans("process orders", 2) {
			wantParent(t, s, sent)
			wantParent(t, r.spans("send bills", 2)[i], s.SpanContext())
			wantAttributes(t, s, map[string]string{
				"runnel.transaction.outcome": outcomes[i].String(),
				"error.type":                 []string{"transaction can only be aborted", ""}[i],
			})
		}
	})
}

func TestProcessKeepsTracesApart(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		first, second := r.order(), r.order()
		r.process(func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			tx.Produce(ctx, &stream.Record{Topic: "bills", Headers: rs[0].Headers}, nil)
			tx.Produce(r.Context(ctx, rs[1].Headers), &stream.Record{Topic: "bills"}, nil)
			tx.Produce(ctx, &stream.Record{Topic: "bills"}, nil)
			return nil
		})
		batch := r.spans("process orders", 1)[0]
		kit.Eq(t, "has a parent", batch.Parent().IsValid(), false)
		wantLinks(t, batch, first, second)
		outputs := r.spans("send bills", 3)
		for i, parent := range []trace.SpanContext{first, second, batch.SpanContext()} {
			wantParent(t, outputs[i], parent)
		}
		wantLinks(t, outputs[0], batch.SpanContext())
	})
}
