package otel_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// counts returns the number of measurements in each series.
func (r *rig) counts() map[string]int64 {
	var collected metricdata.ResourceMetrics
	kit.Check(r.t, r.reader.Collect(r.t.Context(), &collected))
	counts := map[string]int64{}
	for _, m := range collected.ScopeMetrics[0].Metrics {
		switch data := m.Data.(type) {
		case metricdata.Sum[int64]:
			for _, point := range data.DataPoints {
				counts[m.Name+seriesOf(r.t, point.Attributes)] = point.Value
			}
		case metricdata.Histogram[float64]:
			for _, point := range data.DataPoints {
				counts[m.Name+seriesOf(r.t, point.Attributes)] = int64(point.Count)
			}
		}
	}
	return counts
}

// The jobs that Save and Finish make are children of that attempt, a suspension is no error, and all have their kinds.
func TestWorkflow(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		r.wrap(new(streamtest.History).Wrap(r.engine)) // its Admin does not lead to the engine
		ofKind := func(kind string) stream.Record {
			return stream.Record{Topic: "orders", Headers: []stream.Header{header(stream.HeaderKind, kind)}}
		}
		sent := r.order(stream.JobID("order-7"), header(stream.HeaderKind, "order"))
		r.work(t.Context(), stream.QueueConfig{}, func(ctx context.Context, d *stream.Delivery) error {
			if d.ID == "" {
				return nil
			}
			named := trace.SpanContextFromContext(r.Context(context.Background(), d.Headers))
			kit.Eq(t, "the span that the job's headers name", named.SpanID(), sent.SpanID())
			if _, isApproved, _ := d.Saved("signal:approval"); isApproved {
				return d.Finish(ctx, nil, ofKind("mail"))
			}
			kit.Check(t, d.Save(ctx, "asked", nil, ofKind("ask")))
			return stream.Suspend(time.Time{})
		})
		time.Sleep(72 * time.Hour)
		kit.Check(t, stream.JobsOf(r.Client, "mail").Signal(t.Context(), "order-7", "approval", nil))
		time.Sleep(time.Hour)

		attempts := r.spans("process orders", 4)
		wantParent(t, attempts[0], sent)
		wantParent(t, attempts[1], attempts[0].SpanContext())
		wantParent(t, attempts[2], sent)
		wantParent(t, attempts[3], attempts[2].SpanContext())
		kit.Eq(t, "status", attempts[0].Status().Code, codes.Unset)
		wantAttributes(t, attempts[0], map[string]string{
			"runnel.job.kind": "order", "runnel.job.result": "suspended", "runnel.job.delay": "", "error.type": "",
		})
		wantAttributes(t, r.spans("send orders", 1)[0], map[string]string{"runnel.job.kind": "order"})
		kit.Eq(t, "series", r.counts(), map[string]int64{
			"messaging.client.sent.messages send orders order":             1,
			"messaging.client.operation.duration send orders order":        1,
			"messaging.client.consumed.messages process orders mail order": 2,
			"messaging.client.consumed.messages process orders mail ask":   1,
			"messaging.client.consumed.messages process orders mail mail":  1,
			"messaging.process.duration process orders mail order":         2,
			"messaging.process.duration process orders mail ask":           1,
			"messaging.process.duration process orders mail mail":          1,
		})
	})
}

func TestKindsInMetricsAreBounded(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		p := r.producer()
		for i := range 301 {
			kind := header(stream.HeaderKind, fmt.Sprint(i%300))
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "orders", Headers: []stream.Header{kind}}))(t)
		}
		counts := r.counts()
		kit.Eq(t, "the first kind", counts["messaging.client.sent.messages send orders 0"], 2)
		kit.Eq(t, "other kinds", counts["messaging.client.sent.messages send orders (other)"], 300-256)
	})
}
