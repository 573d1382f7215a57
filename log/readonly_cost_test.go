package log

import (
	"path"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A read-only log finds its end and a recent time without reading the batches before, or the indexes of older segments.
func TestReadOnlyReadsLittle(t *testing.T) {
	const segments = 4
	type cost struct{ batches, olderIndexes int }
	measure := func(perSegment int) (c cost) {
		sim := vfs.NewSim(1)
		kit.Check(t, sim.Mkdir("/d"))
		e := newEnv(t, sim, "/d")
		value := make([]byte, 5000) // each batch gets an index entry
		size := len(makeBatch([]record{{value: value}}, batch.NoProducer()))
		e.opts = func(o *Options) { o.Settings.SegmentBytes = int64(perSegment * size) }
		l := e.open()
		end := int64(segments * perSegment)
		for i := range end {
			kit.Must(l.Append(makeBatch([]record{{value: value, ts: i + 1}}, batch.NoProducer())))(t)
		}
		active := path.Base(l.segments.Load().active.name("."))
		e.close(l)
		sim.Inject(func(op vfs.Op) error {
			if strings.HasSuffix(op.Name, suffixLog) {
				c.batches += op.Len
			} else if !strings.Contains(op.Name, active) {
				c.olderIndexes += op.Len
			}
			return nil
		})
		o := e.options()
		o.ReadOnly = true
		l = kit.Must(Open(o))(t)
		defer l.Abandon()
		found, _, err := l.OffsetForTime(end-9, end)
		kit.Check(t, err)
		kit.Eq(t, "offset and end", []int64{found.Offset, l.EndOffset()}, []int64{end - 10, end})
		return c
	}
	small, large := measure(100), measure(400)
	if large.batches > small.batches*5/4 || large.olderIndexes > small.olderIndexes*5/4 {
		t.Errorf("bytes read: %+v, and %+v of a log of four times the size", small, large)
	}
}
