package stream_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// Of the closed producers, memory and snapshots keep only the last 16, and those that can return under their name.
func TestClosedProducersDoNotPileUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		ctx := t.Context()
		create(t, g.eng, "a", 1)
		states := func() int { return len(testkit.Must(g.eng.Admin().Producers(ctx))(t)) }
		for _, name := range [50]string{"named"} {
			p := newProducer(t, g.eng, stream.ProducerConfig{Name: name})
			p.Produce(ctx, &stream.Record{Topic: "a"}, nil)
			testkit.Check(t, p.Close(ctx))
		}
		testkit.Eq(t, "states", states(), 17)
		testkit.Must(newProducer(t, g.eng, stream.ProducerConfig{}).ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		testkit.Eq(t, "states with an open producer", states(), 18)
		g.reopen()
		testkit.Eq(t, "states after a restart", states(), 17)
	})
}
