package otel_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var waysToProduce = map[string]func(context.Context, stream.Sender, []stream.Record) error{
	"Produce": func(ctx context.Context, s stream.Sender, rs []stream.Record) error {
		done := make(chan error)
		s.Produce(ctx, &rs[0], func(_ stream.Receipt, err error) { go func() { done <- err }() })
		return <-done
	},
	"ProduceSync": func(ctx context.Context, s stream.Sender, rs []stream.Record) error {
		_, err := s.ProduceSync(ctx, &rs[0])
		return err
	},
	"ProduceAll": func(ctx context.Context, s stream.Sender, rs []stream.Record) error {
		_, err := s.ProduceAll(ctx, rs, nil)
		return err
	},
}

// Each way puts its span into the stored record, in place of an older trace, and leaves the caller's record alone.
func TestEveryWayToProduce(t *testing.T) {
	for name, produce := range waysToProduce {
		for _, id := range []string{"", "in-a-transaction"} {
			t.Run(name+"/"+id, func(t *testing.T) {
				run(t, func(t *testing.T, r *rig) {
					_, older := r.request()
					headers := func() []stream.Header {
						return []stream.Header{
							traceparent(older), header("a", "b"), traceparent(older), header("tracestate", "old=1"),
							header("beyond", "the length"),
						}
					}
					array := headers()
					rs := []stream.Record{{Topic: "orders", Value: []byte("v"), Headers: array[:4]}}

					ctx, request := r.request()
					p := kit.Must(r.NewProducer(ctx, stream.ProducerConfig{TransactionalID: id}))(t)
					if id == "" {
						kit.Check(t, produce(ctx, p, rs))
					} else {
						tx := kit.Must(p.Begin(ctx))(t)
						kit.Check(t, produce(ctx, tx, rs))
						kit.Check(t, tx.Commit(ctx))
						wantParent(t, r.spans("commit", 1)[0], request)
					}

					send := r.spans("send orders", 1)[0]
					wantParent(t, send, request)
					wantLinks(t, send, older)
					kit.Eq(t, "kind", send.SpanKind(), trace.SpanKindProducer)
					wantAttributes(t, send, map[string]string{
						"messaging.operation.type": "send", "messaging.kafka.offset": "0", "error.type": "",
					})
					stored := streamtest.ReadAll(t, r.engine, "orders")[0]
					want := []stream.Header{header("a", "b"), traceparent(send.SpanContext())}
					kit.Eq(t, "stored", stored.Headers, want)
					kit.Eq(t, "the caller's array", array, headers())
					kit.Eq(t, "the caller's headers", rs[0].Headers, headers()[:4])
				})
			})
		}
	}
}

// Errors pass through, and no name makes a span that an exporter would refuse.
func TestFailedSends(t *testing.T) {
	for name, produce := range waysToProduce {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, r *rig) {
				err := produce(t.Context(), r.producer(), []stream.Record{{Topic: "missing"}})
				kit.Eq(t, "unknown topic", errors.Is(err, stream.ErrUnknownTopic), true)
				wantAttributes(t, r.spans("send missing", 1)[0], map[string]string{
					"error.type": "unknown topic or partition", "messaging.kafka.offset": "",
				})

				_ = produce(t.Context(), r.producer(), []stream.Record{{Topic: strings.Repeat("é\xff", 1e5)}})
				last := r.recorder.Ended()[1]
				for _, text := range []string{last.Name(), last.Status().Description} {
					kit.Eq(t, "fit for export", utf8.ValidString(text) && len(text) < 4096, true)
				}

				_ = produce(t.Context(), r.producer(), []stream.Record{{Topic: "a ⟦private⟧ b ⟦cut"}})
				kit.Contains(t, r.recorder.Ended()[2].Status().Description, "a ⟦omitted⟧ b ⟦omitted⟧")
			})
		})
	}
}

func TestKeysAreRecordedOnRequest(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		r.options.Keys = true
		r.wrap(r.Client) // replaces the options
		r.order()
		wantAttributes(t, r.spans("send orders", 1)[0], map[string]string{"messaging.kafka.message.key": "ann"})
	})
}

func TestRecurringJobsAreTraced(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		streamtest.Go(t, func(ctx context.Context) error {
			sweep := cron.Job{Name: "sweep", Schedule: "@every 1m", Topic: "orders"}
			return cron.Run(ctx, r, cron.Config{Jobs: []cron.Job{sweep}})
		})
		r.work(t.Context(), stream.QueueConfig{}, func(_ context.Context, d *stream.Delivery) error {
			_, isTick := cron.Tick(d.Record)
			kit.Eq(t, "is a tick", isTick, true)
			return nil
		})
		time.Sleep(150 * time.Second)
		for i, attempt := range r.spans("process orders", 2) {
			wantParent(t, attempt, r.spans("send orders", 2)[i].SpanContext())
		}
	})
}

// A commit that fails is an error of its span, and the caller gets it too.
func TestFailedCommit(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		ctx, _ := r.request()
		tx := kit.Must(kit.Must(r.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "tx"}))(t).Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "orders"}))(t)
		streamtest.UnknownNextCommit(t, r.engine, false)
		kit.Eq(t, "the caller's error", errors.Is(tx.Commit(ctx), stream.ErrOutcomeUnknown), true)
		wantAttributes(t, r.spans("commit", 1)[0], map[string]string{"error.type": unknownOutcome})
	})
}

// closedClient is a user's fake, whose ProduceAll fails without results.
type closedClient struct{ stream.Client }

func (closedClient) NewProducer(context.Context, stream.ProducerConfig) (stream.Producer, error) {
	return closedProducer{}, nil
}

type closedProducer struct{ stream.Producer }

func (closedProducer) ProduceAll(context.Context, []stream.Record, []stream.Result) ([]stream.Result, error) {
	return nil, stream.ErrClosed
}

// Without results, the error of ProduceAll is that of each record's span.
func TestProduceAllWithoutResults(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		r.wrap(closedClient{})
		_, err := r.producer().ProduceAll(t.Context(), []stream.Record{{Topic: "orders"}, {Topic: "orders"}}, nil)
		kit.Eq(t, "the caller's error", errors.Is(err, stream.ErrClosed), true)
		for _, send := range r.spans("send orders", 2) {
			wantAttributes(t, send, map[string]string{"error.type": "closed", "messaging.kafka.offset": ""})
		}
	})
}

// The callback that ends a span does not count as the program's.
func TestFailureWithoutACallbackIsReturned(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		ctx, _ := r.request()
		p := r.producer()
		p.Produce(ctx, &stream.Record{Topic: "missing"}, func(stream.Receipt, error) {})
		p.Produce(ctx, &stream.Record{Topic: "missing", Acks: stream.AcksNone}, nil)
		kit.Check(t, p.Flush(ctx))
		for _, report := range []func(context.Context) error{p.Flush, p.Close} {
			p.Produce(ctx, &stream.Record{Topic: "missing"}, nil)
			kit.Is(t, report(ctx), stream.ErrUnknownTopic)
			kit.Check(t, report(ctx))
		}
		r.producer().Produce(ctx, &stream.Record{Topic: "missing"}, nil)
		kit.Is(t, r.Close(), stream.ErrUnknownTopic)
	})
}
