package otel_test

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	runnelotel "github.com/runnelmq/runnel/stream/otel"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// sendNotices keeps each output in the trace of its input, as the manual advises.
func sendNotices(ctx context.Context, client *runnelotel.Client, config stream.ProcessConfig) error {
	return client.Process(ctx, config, func(ctx context.Context, tx stream.Txn, orders []stream.Record) error {
		for _, order := range orders {
			ctx := client.Context(ctx, order.Headers)
			for _, to := range []string{"buyer", "seller", "courier"} {
				tx.Produce(ctx, &stream.Record{Topic: "notices", Key: []byte(to), Value: order.Value}, nil)
			}
		}
		return nil
	})
}

// With the manual's advice, each output is a job of its own in the trace of its input, though the input has an id.
func TestOutputsOfJobsWithIDs(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		streamtest.CreateTopic(t, r.engine, "notices", 1)
		notices := map[trace.TraceID]*atomic.Int32{}
		for i := range 10 {
			id := r.order(stream.JobID("order-" + strconv.Itoa(i))).TraceID()
			notices[id] = new(atomic.Int32)
		}
		config := stream.ProcessConfig{Producer: stream.ProducerConfig{TransactionalID: "notify"}, Consumer: billing()}
		stop := streamtest.Go(t, func(ctx context.Context) error { return sendNotices(ctx, r.Client, config) })
		q := kit.Must(r.NewQueue(t.Context(), stream.QueueConfig{Group: "notify", Topics: []string{"notices"}}))(t)
		streamtest.Go(t, func(ctx context.Context) error {
			return q.Run(ctx, func(ctx context.Context, _ *stream.Delivery) error {
				notices[trace.SpanContextFromContext(ctx).TraceID()].Add(1)
				return nil
			})
		})
		time.Sleep(time.Minute)
		stop()
		for _, n := range notices {
			kit.Eq(t, "notices in the trace of an order", n.Load(), 3)
		}
	})
}

// A transaction of unknown outcome is an error of its span.
func TestProcessWithAnUnknownOutcome(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		r.wrap(undecided{r.engine})
		kit.Check(t, r.Process(t.Context(), stream.ProcessConfig{}, func(context.Context, stream.Txn, []stream.Record) error {
			return nil
		}))
		wantAttributes(t, r.spans("process orders", 1)[0], map[string]string{
			"runnel.transaction.outcome": "unknown", "error.type": unknownOutcome,
		})
	})
}

// unknownOutcome is the error.type of stream.ErrOutcomeUnknown.
var unknownOutcome, _, _ = strings.Cut(stream.ErrOutcomeUnknown.Error(), ":")

// undecided is a client whose Process runs one transaction, and never learns its outcome.
type undecided struct{ stream.Client }

func (undecided) Process(ctx context.Context, config stream.ProcessConfig, fn transform) error {
	err := fn(ctx, nil, []stream.Record{{Topic: "orders"}})
	config.OnTxnEnd(stream.TxnUnknown)
	return err
}
