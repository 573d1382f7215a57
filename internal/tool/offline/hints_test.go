package offline

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// An engine with many partitions leaves some small files unsynced, at their creation and at Close. What a power cut makes of those is no
// damage, neither for Check nor for Verify.
func TestPowerCutWithManyPartitions(t *testing.T) {
	const partitions = broker.MaxLogsToSyncHints + 1
	d := newDisk(t)
	images := map[string]*vfs.Sim{}
	d.engine(func(e *stream.Engine) {
		kit.Check(t, e.Admin().CreateTopic(t.Context(), "many", stream.TopicConfig{Partitions: partitions}))
		config := stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.RoundRobinPartitioner()}
		rs := make([]stream.Record, 3*partitions)
		for i := range rs {
			rs[i] = stream.Record{Topic: "many", Value: make([]byte, 9000)}
		}
		kit.Must(kit.Must(e.NewProducer(t.Context(), config))(t).ProduceAll(t.Context(), rs, nil))(t)
		images["before the first sync"] = d.Cut(vfs.Cut{Seed: 1, Keep: 0.7})
	})
	images["after Close"] = d.Cut(vfs.Cut{Seed: 1, Keep: 0.7})

	for name, image := range images {
		after := disk{image, t}
		notes := 0
		summary := kit.Must(Check(t.Context(), Options{FS: after, Dir: "data", Report: func(f Finding) {
			notes++
			if f.Damage {
				t.Errorf("%s: %+v", name, f)
			}
		}}))(t)
		kit.Eq(t, name+": the cut has left traces", notes > 0, true)
		if name == "after Close" {
			kit.Eq(t, "records", summary.Records, 3*partitions)
		}
		after.engine(func(e *stream.Engine) {
			kit.Check(t, e.Verify(t.Context(), func(damage *stream.CorruptError) {
				if name == "after Close" || !errors.Is(damage, stream.ErrQuarantined) { // a torn tail may hold whole batches
					t.Errorf("%s: %v", name, damage)
				}
			}))
		})
	}
}
