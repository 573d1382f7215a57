package log

import (
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
)

// A batch counts as verified only if it was, and large ones are remembered in any order.
func TestCheckedSet(t *testing.T) {
	r := testkit.Rand(t)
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
