package replica

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Each kind of base sends again only what it must. (R8)
func TestRewriteRule(t *testing.T) {
	settled, young := objectID{Term: 1, Number: 1}, objectID{Term: 2, Number: 1}
	for _, c := range []struct {
		what            string
		in              objectID
		length, of, run int64
		byBase, byPurge bool
	}{
		{"temporary", young, 100, 0, 1, true, true},
		{"alive", young, 100, 100, 99, false, false},
		{"with one dead byte", settled, 100, 101, 1, false, true},
		{"more than half dead", settled, 100, 201, 1, true, true},
		{"doubled", young, 100, 100, 100, true, false},
		{"doubled and settled", settled, 100, 100, 100, false, false},
		{"doubled and large", young, smallExtent, smallExtent, smallExtent, false, false},
	} {
		extents := []extent{{objectID: c.in, Length: c.length, Of: c.of}, {Number: 9, Length: c.run}}
		rule := rewriteRule{settled: settled, live: map[objectID]int64{c.in: c.length}}
		kit.Eq(t, c.what+", by a base", rule.choose(extents), []bool{c.byBase, true})
		rule.isPurge = true
		kit.Eq(t, c.what+", by a purge", rule.choose(extents), []bool{c.byPurge, true})
	}
}
