package stream_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Offset lookups without partitions cover all of them.
func TestOffsetsWithoutPartitionsMeanAll(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx, a := t.Context(), eng.Admin()
		create(t, eng, "a", 2)
		create(t, eng, "b", 1)
		fill(t, eng, tp("a", 1), 0, 3)
		all := append(partitionsOf("a", 0, 2), tp("b", 0))
		testkit.Eq(t, "start", testkit.Must(a.StartOffsets(ctx))(t), testkit.Must(a.StartOffsets(ctx, all...))(t))
		testkit.Eq(t, "end", testkit.Must(a.EndOffsets(ctx))(t), testkit.Must(a.EndOffsets(ctx, all...))(t))
		testkit.Eq(t, "by time", len(testkit.Must(a.OffsetsForTime(ctx, time.Unix(1, 0)))(t)), 1)
	})
}
