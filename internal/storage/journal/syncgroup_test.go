package journal

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The buffers of overlapping sync groups are used again, as far as they fit into maxSpare together.
func TestSparesAreBounded(t *testing.T) {
	for _, c := range []struct{ kept, want []int }{
		{[]int{100, 200}, []int{200, 100}},
		{[]int{100, maxSpare}, []int{maxSpare}},
		{[]int{100, maxSpare + 1}, []int{100}},
	} {
		var j Journal
		for _, size := range c.kept {
			j.keepSpare(make([]byte, size))
		}
		var sizes []int
		for spare := j.takeSpare(); spare != nil; spare = j.takeSpare() {
			kit.Eq(t, "length", len(spare), 0)
			sizes = append(sizes, cap(spare))
		}
		kit.Eq(t, "sizes", sizes, c.want)
	}
}
