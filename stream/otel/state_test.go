package otel_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Each output of a processor is in the trace of its input or its Update, even if Run has a span. The state is in no trace.
func TestProcessor(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		orders := state.Input[string]{Topic: "orders", Codec: stream.StringCodec()}
		bills := state.Output[string]{Topic: "bills"}
		p := kit.Must(state.New(r.Client, state.Config{Name: "billing", Logger: slog.New(slog.DiscardHandler)}))(t)
		orders.Handle(p, func(_ context.Context, tx *state.Tx, order state.Record[string]) error {
			if order.Offset == 2 {
				return stream.Reject(errors.New("sold out"))
			}
			state.Table[string]{Name: "last"}.Put(tx, order.Key, order.Value)
			bills.Produce(tx, order.Key, order.Value)
			return nil
		})
		sent := []trace.SpanContext{r.order(), r.order(), r.order()}
		_, program := r.request()
		stop := streamtest.Go(t, func(ctx context.Context) error { return p.Run(trace.ContextWithSpanContext(ctx, program)) })
		kit.Check(t, p.CatchUp(t.Context()))
		ctx, request := r.request()
		kit.Check(t, p.Update(ctx, func(_ context.Context, tx *state.Tx) error {
			bills.Produce(tx, "", "by hand")
			bills.Produce(tx, "", "forwarded", traceparent(sent[0]))
			return nil
		}))
		stop()
		stop = streamtest.Go(t, p.Run) // which reads the state
		streamtest.WaitCaughtUp(t, r.engine, "billing")
		stop()

		handled := r.spans("process orders", 3)
		for i := range handled {
			wantParent(t, handled[i], sent[i])
		}
		wantAttributes(t, handled[0], map[string]string{"messaging.consumer.group.name": "billing"})
		kit.Eq(t, "status of the rejected record", handled[2].Status().Code, codes.Error)
		wantParent(t, r.spans("send billing.dead", 1)[0], sent[2])
		for i, parent := range []trace.SpanContext{handled[0].SpanContext(), handled[1].SpanContext(), request, sent[0]} {
			wantParent(t, r.spans("send bills", 4)[i], parent)
		}
		for _, s := range r.recorder.Ended() {
			kit.Eq(t, s.Name()+" is of the state", strings.Contains(s.Name(), "_runnel_state"), false)
		}
	})
}
