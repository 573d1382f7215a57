package log

import (
	"testing"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A batch counts as verified only if it was, and large ones are remembered in any order.
func TestCheckedSet(t *testing.T) {
	r := kit.Rand(t)
	starts := []int64{0}
	for i := range 2000 {
		starts = append(starts, starts[i]+61+r.Int64N(2*checkedBlock))
	}
	var c checkedSet
	added := map[int]bool{}
	for range 6000 {
		i := r.IntN(len(starts) - 1)
		pos, n := starts[i], starts[i+1]-starts[i]
		if has := c.has(pos, n); has != added[i] && (has || n >= checkedBlock) {
			t.Fatalf("%d bytes at %d: verified %t, want %t", n, pos, has, added[i])
		}
		c.add(pos, n, starts[len(starts)-1])
		added[i] = true
	}
}

// A small batch whose damaged length makes it look large is not taken for the verified batch after it.
func TestCheckedSetTellsNeighboursApart(t *testing.T) {
	for small := int64(checkedBlock); small < 2*checkedBlock; small++ {
		var c checkedSet
		c.add(0, 100, 1<<20)
		c.add(small+batch.HeaderSize, checkedBlock, 1<<20)
		if c.has(small, batch.HeaderSize|checkedBlock) {
			t.Fatalf("the batch at %d counts as verified", small)
		}
	}
}
