package move_test

import (
	"log/slog"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The model holds with the real import and an elected keeper, for which stream/wire stands in as Kafka.
func TestFullQueuesAsAModelOnTheWire(t *testing.T) {
	kit.LongOnly(t, "repeats the model at several times its cost")
	runQueueModel(t, kit.Rounds(1, 1), func(t *testing.T) stream.Client {
		b := streamtest.Kafka(t)
		o := cluster.Options{Dial: b.Dial, FullQueues: true, Logger: slog.New(slog.DiscardHandler)}
		elected.Tuning{FS: vfs.NewMemory(), Slowdown: 60}.Apply(&o)
		c := kit.Must(cluster.Connect(t.Context(), []string{b.Addr}, &o))(t)
		t.Cleanup(func() { kit.Check(t, c.Close()) })
		return c
	})
}
