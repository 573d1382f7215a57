package records

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
)

const perBatch = 200

// countingLog has endless batches of perBatch records. Each value is its offset.
type countingLog struct{ reads, releases int }

func (l *countingLog) Read(offset, _ int64, _ *batch.Decompressor) (batch.Batch, int64, error) {
	l.reads++
	base := offset - offset%perBatch
	var builder batch.Builder
	builder.Reset(nil)
	for i := range int64(perBatch) {
		builder.Append(0, nil, fmt.Appendf(nil, "%06d", base+i), nil)
	}
	b := builder.Seal(batch.NoProducer())
	b.SetOffset(base, 0)
	return b, base + perBatch, nil
}

func (l *countingLog) Release() { l.releases++ }

// read returns the batch of an offset, and checks the record there.
func read(t *testing.T, p *Partition, offset int64) *Batch {
	t.Helper()
	b, _, err := p.BatchAt(offset, offset+1)
	kit.Check(t, err)
	var r batch.Record
	b.Find(offset, &r)
	kit.Eq(t, "value", string(r.Value), fmt.Sprintf("%06d", offset))
	return b
}

// The cache has room for two batches, which the logs of different readers share.
func TestCacheEvictsTheLeastRecentlyUsed(t *testing.T) {
	var first, second countingLog
	one, _, _ := new(countingLog).Read(0, 1, nil)
	cache := NewCache(2 * (len(one) + batchOverhead))
	p, other := NewReader(cache).Open(&first), NewReader(cache).Open(&second)

	p.Keep(read(t, p, 0))
	other.Keep(read(t, other, 0))
	for _, offset := range []int64{199, 3, 130, 64} {
		read(t, p, offset)
	}
	p.Keep(read(t, p, perBatch))
	read(t, p, 0)
	read(t, other, 0)
	kit.Eq(t, "reads", []int{first.reads, second.reads}, []int{2, 2})

	p.Drop()
	p.reader.Release()
	kit.Eq(t, "cached bytes", cache.Bytes(), 0)
	kit.Eq(t, "releases", []int{first.releases, second.releases}, []int{1, 0})
}

func TestPartialBatchServesOnlyItsUpcomingRecords(t *testing.T) {
	var log countingLog
	p := NewReader(NewCache(1000)).Open(&log)
	p.KeepUpcoming(read(t, p, 7), 7, 1_000_000, func(int) []int64 { return []int64{7, 90, 500} })
	read(t, p, 90)
	kit.Eq(t, "reads for an upcoming record", log.reads, 1)
	read(t, p, 91)
	kit.Eq(t, "reads for another", log.reads, 2)
}
