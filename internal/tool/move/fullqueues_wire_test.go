package move_test

import (
	"log/slog"
	"testing"

	"github.com/runnelmq/runnel/internal/elected"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The model holds with the real import and an elected keeper, for which stream/wire stands in as Kafka.
func TestFullQueuesAsAModelOnTheWire(t *testing.T) {
	kit.LongOnly(t, "repeats the model at several times its cost")
	move.RunQueueModel(t, kit.Rounds(1, 1), func(t *testing.T) stream.Client {
		b := streamtest.Kafka(t)
		ctx := elected.WithTuning(t.Context(), elected.Tuning{FS: vfs.NewMemory(), Slowdown: 60})
		o := cluster.Options{Dial: b.Dial, FullQueues: true, Logger: slog.New(slog.DiscardHandler)}
		c := kit.Must(cluster.Connect(ctx, []string{b.Addr}, &o))(t)
		t.Cleanup(func() { kit.Check(t, c.Close()) })
		return c
	})
}
