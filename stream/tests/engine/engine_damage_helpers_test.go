package engine_test

import (
	"github.com/runnelmq/runnel/internal/test/rig"
)

// without returns the numbers [0, end) except [from, to).
func without(end, from, to int) []string {
	return append(rig.Numbers(0, from), rig.Numbers(to, end)...)
}
