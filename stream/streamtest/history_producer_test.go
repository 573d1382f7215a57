package streamtest_test

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The callback with which a History records an outcome does not count as the program's.
func TestHistoryLeavesFailuresToFlushAndClose(t *testing.T) {
	ctx := t.Context()
	var h streamtest.History
	p := kit.Must(h.Wrap(streamtest.New(t)).NewProducer(ctx, stream.ProducerConfig{}))(t)
	p.Produce(ctx, &stream.Record{Topic: "t", Sequence: -1}, func(stream.Receipt, error) {})
	p.Produce(ctx, &stream.Record{Topic: "t", Sequence: -1, Acks: stream.AcksNone}, nil)
	kit.Check(t, p.Flush(ctx))
	for _, report := range []func(context.Context) error{p.Flush, p.Close} {
		p.Produce(ctx, &stream.Record{Topic: "missing", Sequence: -1}, nil)
		kit.Eq(t, "has failed", report(ctx) != nil, true)
		kit.Check(t, report(ctx))
	}
}
