package producer_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// Of the closed producers, memory and snapshots keep only the last 16, and those that can return under their name.
func TestClosedProducersDoNotPileUp(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx := t.Context()
		rig.Create(t, g.Eng, "a", 1)
		states := func() int { return len(kit.Must(g.Eng.Admin().Producers(ctx))(t)) }
		for _, name := range [50]string{"named"} {
			p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Name: name})
			p.Produce(ctx, &stream.Record{Topic: "a"}, nil)
			kit.Check(t, p.Close(ctx))
		}
		kit.Eq(t, "states", states(), 17)
		kit.Must(rig.NewProducer(t, g.Eng, stream.ProducerConfig{}).ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		kit.Eq(t, "states with an open producer", states(), 18)
		g.Reopen()
		kit.Eq(t, "states after a restart", states(), 17)
	})
}
