package cluster_test

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A History passes a correct program on several clients, and notices records that have gone.
func TestHistoryOfSeveralClients(t *testing.T) {
	everywhere(t, func(t *testing.T, raw stream.Client, dial func() stream.Client) {
		var h streamtest.History
		ctx, c := t.Context(), h.Wrap(raw)
		create(t, c, "in", 2)
		create(t, c, "out", 1)
		fill(t, h.Wrap(dial()), tp("in", 1), 0, 3)
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "t"})
		co := newConsumer(t, c, stream.ConsumerConfig{
			Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest, ManualCommit: true,
		})
		for _, r := range gather(t, co, 3) {
			for _, commit := range []bool{false, true} {
				tx := kit.Must(p.Begin(ctx))(t)
				kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "out", Value: r.Value}))(t)
				kit.Check(t, tx.SendOffsets(ctx, co.Group(), stream.Offsets{tp("in", 1): {Offset: r.Offset + 1}}))
				if commit {
					kit.Check(t, tx.Commit(ctx))
				} else {
					kit.Check(t, tx.Abort(ctx))
				}
			}
		}
		kit.Check(t, h.Check(ctx, c, streamtest.ExactlyOnce("g"), streamtest.NoDuplicates("out")))
		kit.Check(t, raw.Admin().DeleteTopic(ctx, "out"))
		if err := h.Check(ctx, dial()); err == nil || !strings.Contains(err.Error(), "is not visible at out-0") {
			t.Errorf("after the loss of a topic: %v", err)
		}
	})
}
