package batch

import (
	"hash/crc32"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A batch that is copied record by record, and stamped by its header alone, equals one that is built anew.
func TestCopyAndStamp(t *testing.T) {
	rand := kit.Rand(t)
	field := func() []byte { return [][]byte{nil, {}, []byte("x"), make([]byte, rand.IntN(1<<14))}[rand.IntN(4)] }
	for range 50 {
		var original, copied Builder
		original.Reset(nil)
		copied.Reset(nil)
		for range rand.IntN(5) {
			original.Append(rand.Int64(), field(), field(), []kafka.Header{{Key: "h", Value: field()}}[:rand.IntN(2)])
		}
		want := original.Seal(Stamp{ProducerID: rand.Int64(), ProducerEpoch: 2, BaseSequence: 3})
		var r Record
		for it := want.Iter(); it.Next(&r); {
			copied.AppendRecord(&r, len(want))
		}
		got := copied.Seal(NoProducer())
		got.SetProducer(want.ProducerID(), 2, 3)
		kit.Eq(t, "batch", got, want)
		kit.Eq(t, "checksum", got.RecordsCRC(), crc32.Checksum(want[HeaderSize:], castagnoli))
		kit.Eq(t, "added beyond the limit", copied.AppendRecord(&r, len(want)), want.Empty())
	}
}
