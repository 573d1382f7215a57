package kit

import (
	"fmt"
	"testing"
)

// The sample has about a third of the scenarios of each backend, and always the same ones.
func TestSampleCoversEachBackend(t *testing.T) {
	sizes := map[string]int{}
	for _, backend := range []string{"worker", "elected", "cluster"} {
		for i := range 300 {
			if isInSample(fmt.Sprintf("Test%d/%s", i, backend), 3) {
				sizes[backend]++
			}
		}
	}
	Eq(t, "scenarios in the sample", sizes, map[string]int{"worker": 83, "elected": 103, "cluster": 85})
}
