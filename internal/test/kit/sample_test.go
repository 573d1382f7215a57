package kit

import (
	"fmt"
	"testing"
)

// Three seeds in a row run each test once, and each of them runs about a third of the tests.
func TestSamplesAddUp(t *testing.T) {
	const tests = 900
	first, sizes := Seed(t), [3]int{}
	for i := range tests {
		name, runs := fmt.Sprintf("Test%d/worker", i), 0
		for j := range sizes {
			if isInSample(name, first+uint64(j), 3) {
				runs++
				sizes[j]++
			}
		}
		Eq(t, "runs of "+name, runs, 1)
	}
	for _, size := range sizes {
		if size < tests/4 {
			t.Errorf("the samples have %v tests", sizes)
		}
	}
}
