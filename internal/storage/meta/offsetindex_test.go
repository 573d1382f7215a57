package meta

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// OffsetsOf agrees with a scan through commits of both kinds, deletions, dropped topics and reopenings.
func TestOffsetsOfAgreesWithScan(t *testing.T) {
	random := kit.Rand(t)
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	for step := range 500 {
		group, p := fmt.Sprint(random.IntN(3)), id(byte(random.IntN(3)), random.Int32N(4))
		b := s.NewBatch()
		switch n := random.IntN(100); {
		case n < 2:
			kit.Check(t, s.reopen())
		case n < 6:
			kit.Check(t, s.DropPartitions(p.Topic))
		case n < 30:
			b.DeleteOffset(p, group)
			kit.Check(t, b.Commit(false))
		case n < 60:
			b.SetOffset(p, group, Offset{Offset: int64(step)})
			kit.Check(t, b.Commit(false))
		default:
			b.SetOffset(p, group, Offset{Offset: int64(step)})
			kit.Check(t, kit.Must(b.CommitNoWait())(t)())
		}
		var want []PartitionOffset
		kit.Check(t, s.Offsets(func(p PartitionID, g string, o Offset) error {
			if g == group {
				want = append(want, PartitionOffset{p, o})
			}
			return nil
		}))
		kit.Eq(t, fmt.Sprint("step ", step), kit.Must(s.OffsetsOf(group))(t), want)
	}
}

// Groups that come and go do not make the index grow without end.
func TestOffsetIndexForgets(t *testing.T) {
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	kit.Must(s.OffsetsOf("g"))(t)
	b := s.NewBatch()
	for i := range minOffsetTableGrowth + 1 {
		b.SetOffset(id(1, 0), fmt.Sprint(i), Offset{})
		b.DeleteOffset(id(1, 0), fmt.Sprint(i))
	}
	kit.Check(t, b.Commit(false))
	kit.Must(s.OffsetsOf("g"))(t)
	kit.Eq(t, "entries", s.offsetIndex.table.entries, 0)
}
