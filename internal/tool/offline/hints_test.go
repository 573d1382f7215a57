package offline

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// An engine with many partitions syncs some small files only with their first records. What a power cut makes of those is no damage,
// neither for Check nor for Verify. After Close, a power cut leaves traces only with QuickClose.
func TestPowerCutWithManyPartitions(t *testing.T) {
	t.Run("default", func(t *testing.T) { cutManyPartitions(t, false) })
	t.Run("QuickClose", func(t *testing.T) { cutManyPartitions(t, true) })
}

func cutManyPartitions(t *testing.T, quickClose bool) {
	const partitions = 300
	d := newDisk(t)
	e := kit.Must(stream.Open("data", internals.OnFS(d, stream.Options{QuickClose: quickClose})))(t)
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "many", stream.TopicConfig{Partitions: partitions}))
	config := stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.RoundRobinPartitioner()}
	rs := make([]stream.Record, 3*partitions)
	for i := range rs {
		rs[i] = stream.Record{Topic: "many", Value: make([]byte, 9000)}
	}
	kit.Must(kit.Must(e.NewProducer(t.Context(), config))(t).ProduceAll(t.Context(), rs, nil))(t)
	beforeSync := d.Cut(vfs.Cut{Seed: 1, Keep: 0.7})
	kit.Check(t, e.Close())

	checkAfter := func(image *vfs.Sim) (summary Summary, notes int) {
		after := disk{image, t}
		summary = kit.Must(Check(t.Context(), Options{FS: after, Dir: "data", Report: func(f Finding) {
			notes++
			if f.Damage {
				t.Errorf("%+v", f)
			}
		}}))(t)
		after.engine(func(e *stream.Engine) {
			kit.Check(t, e.Verify(t.Context(), func(damage *stream.CorruptError) {
				if image != beforeSync || !errors.Is(damage, stream.ErrQuarantined) { // a torn tail may hold whole batches
					t.Error(damage)
				}
			}))
		})
		return summary, notes
	}
	_, notes := checkAfter(beforeSync)
	kit.Eq(t, "the cut before the first sync has left traces", notes > 0, true)
	summary, notes := checkAfter(d.Cut(vfs.Cut{Seed: 1, Keep: 0.7}))
	kit.Eq(t, "the cut after Close has left traces", notes > 0, quickClose)
	kit.Eq(t, "records after Close", summary.Records, 3*partitions)
}
