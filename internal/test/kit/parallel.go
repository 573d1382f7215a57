package kit

import (
	"sync"
	"testing"
)

// parallelTests has a key for each test that has called Parallel.
var parallelTests sync.Map

// Parallel is t.Parallel for a rig, which one test may use several times.
func Parallel(t *testing.T) {
	if _, isParallel := parallelTests.LoadOrStore(t, true); !isParallel {
		t.Cleanup(func() { parallelTests.Delete(t) })
		t.Parallel()
	}
}
