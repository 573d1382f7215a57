package versus

import (
	"context"
	"errors"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Sides rotate, and a side that fails drops out without figures.
func TestRounds(t *testing.T) {
	turns := ""
	failed := errors.New("failed")
	side := func(label string) harness.Side {
		return harness.Side{Label: label, Run: func(context.Context) (harness.Sample, error) {
			turns += label
			if label == "c" && len(turns) > 5 {
				return nil, failed
			}
			return harness.Sample{harness.Rate: float64(len(turns))}, nil
		}}
	}
	sides := []harness.Side{side("a"), side("b"), side("c")}
	outcomes := kit.Must(harness.Rounds(t.Context(), 4, "row", sides))(t)
	kit.Eq(t, "turns", turns, "abc"+"bca"+"cab"+"ab")
	kit.Eq(t, "the turns of a", outcomes[0].Series.Values(harness.Rate), []float64{1, 6, 8, 10})
	kit.Eq(t, "the outcome of c", outcomes[2], harness.Outcome{Err: failed})
}
