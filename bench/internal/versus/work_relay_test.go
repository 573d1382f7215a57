package versus

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// An offset that differs from the number of copied records fails a relay.
func TestVerifyOffsets(t *testing.T) {
	tr := tinyTrial("commit/async", t.TempDir())
	kit.Check(t, tr.runHere(t.Context(), System{}))
	kit.Contains(t, fmt.Sprint(tr.verifyOffsets(t.Context(), []int{1 << 30})), "the offset of input")
}
