package engine_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Offset lookups without partitions cover all of them.
func TestOffsetsWithoutPartitionsMeanAll(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx, a := t.Context(), eng.Admin()
		rig.Create(t, eng, "a", 2)
		rig.Create(t, eng, "b", 1)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 3)
		all := append(rig.PartitionsOf("a", 0, 2), rig.TP("b", 0))
		kit.Eq(t, "start", kit.Must(a.StartOffsets(ctx))(t), kit.Must(a.StartOffsets(ctx, all...))(t))
		kit.Eq(t, "end", kit.Must(a.EndOffsets(ctx))(t), kit.Must(a.EndOffsets(ctx, all...))(t))
		kit.Eq(t, "by time", len(kit.Must(a.OffsetsForTime(ctx, time.Unix(1, 0)))(t)), 1)
	})
}
