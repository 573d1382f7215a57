package otel_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	runnelotel "github.com/runnelmq/runnel/stream/otel"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func forward(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
	for _, record := range rs {
		record.Topic = "bills"
		tx.Produce(ctx, &record, nil)
	}
	return nil
}

func TestTraceCrossesACluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t)
		r := newRig(t, k.Engine)
		r.options.System = "kafka"
		r.wrap(kit.Must(cluster.Connect(t.Context(), []string{k.Addr}, &cluster.Options{Dial: k.Dial}))(t))
		defer r.Close()

		sent := r.order()
		r.process(forward)
		transform, output := r.spans("process orders", 1)[0], r.spans("send bills", 1)[0]
		wantParent(t, transform, sent)
		wantParent(t, output, transform.SpanContext())

		config := stream.ConsumerConfig{Topics: []string{"bills"}, Reset: stream.ResetEarliest}
		for _, err := range kit.Must(r.NewConsumer(t.Context(), config))(t).Records(t.Context()) {
			kit.Check(t, err)
			break
		}
		body := r.spans("process bills", 1)[0]
		wantParent(t, body, output.SpanContext())
		wantAttributes(t, body, map[string]string{"messaging.system": "kafka"})
	})
}

// The headers that the wrapper adds are no broken promise, whichever wrapper is on the outside.
func TestHistoryAcceptsTheWrapper(t *testing.T) {
	for _, isOutside := range []bool{false, true} {
		run(t, func(t *testing.T, r *rig) {
			var history streamtest.History
			var c stream.Client
			if isOutside {
				c = history.Wrap(r.Client)
			} else {
				c = runnelotel.Wrap(history.Wrap(r.engine), &r.options)
			}
			ctx := t.Context()
			streamtest.Produce(t, c, "orders", "2 apples")
			consumer := kit.Must(c.NewConsumer(ctx, billing()))(t)
			p := kit.Must(c.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "billing-1"}))(t)
			for record, err := range consumer.Records(ctx) {
				kit.Check(t, err)
				tx := kit.Must(p.Begin(ctx))(t)
				kit.Check(t, forward(ctx, tx, []stream.Record{record}))
				kit.Check(t, tx.SendOffsets(ctx, consumer.Group(), stream.Offsets{{Topic: "orders"}: {Offset: 1}}))
				kit.Check(t, tx.Commit(ctx))
				break
			}
			q := kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: "mail", Topics: []string{"bills"}}))(t)
			kit.Check(t, q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)...))
			kit.Check(t, history.Check(ctx, c))
			wantParent(t, r.spans("accept bills", 1)[0], r.spans("send bills", 1)[0].SpanContext())
		})
	}
}

// Without an SDK a record gets no header, and nil arguments mean what they mean to the engine.
func TestWithoutAnSDK(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		var none context.Context
		c := runnelotel.Wrap(eng, nil)
		streamtest.CreateTopic(t, c, "orders", 1)
		p := kit.Must(c.NewProducer(none, stream.ProducerConfig{}))(t)
		for _, produce := range waysToProduce {
			kit.Check(t, produce(none, p, []stream.Record{{Topic: "orders"}}))
		}
		_, err := p.ProduceSync(none, nil)
		kit.Eq(t, "a nil record", errors.Is(err, stream.ErrInvalidRecord), true)

		consumer := kit.Must(c.NewConsumer(none, billing()))(t)
		kit.Must(consumer.Poll(none, 1))(t)
		for record := range consumer.Records(none) {
			kit.Eq(t, "headers", len(record.Headers), 0)
			break
		}
		q := kit.Must(c.NewQueue(none, stream.QueueConfig{Group: "mail", Topics: []string{"orders"}}))(t)
		kit.Check(t, q.Accept(none, kit.Must(q.Receive(none, 1))(t)...))
		kit.Eq(t, "a nil handler", errors.Is(q.Run(none, nil), stream.ErrInvalidConfig), true)
	})
}

func TestMetricsFollowTheConventions(t *testing.T) {
	const advised = "[0.005 0.01 0.025 0.05 0.075 0.1 0.25 0.5 0.75 1 2.5 5 7.5 10]"
	run(t, func(t *testing.T, r *rig) {
		r.order()
		r.order()
		_, _ = r.producer().ProduceSync(t.Context(), &stream.Record{Topic: "missing"})
		kit.Must(kit.Must(r.NewConsumer(t.Context(), billing()))(t).Poll(t.Context(), 9))(t)
		r.work(t.Context(), stream.QueueConfig{}, func(_ context.Context, d *stream.Delivery) error {
			time.Sleep(2 * time.Second)
			if d.Offset == 0 && d.Attempt == 1 {
				return errMail
			}
			return nil
		})
		time.Sleep(time.Hour)

		var collected metricdata.ResourceMetrics
		kit.Check(t, r.reader.Collect(t.Context(), &collected))
		got := map[string]int64{}
		for _, m := range collected.ScopeMetrics[0].Metrics {
			switch data := m.Data.(type) {
			case metricdata.Sum[int64]:
				for _, point := range data.DataPoints {
					got[fmt.Sprint(m.Name, " ", m.Unit, seriesOf(t, point.Attributes))] = point.Value
				}
			case metricdata.Histogram[float64]:
				for _, point := range data.DataPoints {
					got[fmt.Sprint(m.Name, " ", m.Unit, seriesOf(t, point.Attributes))] = int64(point.Count)
					kit.Eq(t, "buckets", fmt.Sprint(point.Bounds), advised)
					if m.Name == "messaging.process.duration" {
						kit.Eq(t, "seconds", point.Sum, 2*float64(point.Count))
					}
				}
			}
		}
		kit.Eq(t, "series", got, map[string]int64{
			"messaging.client.sent.messages {message} send orders":                             2,
			"messaging.client.sent.messages {message} send missing unknown topic or partition": 1,
			"messaging.client.consumed.messages {message} poll orders billing":                 2,
			"messaging.client.consumed.messages {message} process orders mail":                 3,
			"messaging.client.operation.duration s send orders":                                2,
			"messaging.client.operation.duration s send missing unknown topic or partition":    1,
			"messaging.client.operation.duration s poll orders billing":                        1,
			"messaging.process.duration s process orders mail":                                 2,
			"messaging.process.duration s process orders mail *fs.PathError":                   1,
		})
	})
}

func seriesOf(t *testing.T, set attribute.Set) (name string) {
	kit.Eq(t, "system", valueOf(set, "messaging.system"), "runnel")
	for _, key := range []string{
		"messaging.operation.name", "messaging.destination.name", "messaging.consumer.group.name", "error.type", "runnel.job.kind",
	} {
		if value := valueOf(set, key); value != "" {
			name += " " + value
		}
	}
	return name
}
