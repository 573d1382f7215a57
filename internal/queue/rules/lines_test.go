package rules

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The number is stored. The FNV-1a hash of "a" is af63dc4c8601ec8c.
func TestLineOfAKindKeepsItsNumber(t *testing.T) {
	kit.Eq(t, "line", LineOf([]byte("a")), 0x4f63dc4c8601ec8c)
}
