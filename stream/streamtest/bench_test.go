package streamtest_test

import (
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream/streamtest"
)

// oneTest holds the cleanups of one simulated test.
type oneTest struct {
	testing.TB
	cleanups []func()
}

func (t *oneTest) Cleanup(fn func()) { t.cleanups = append(t.cleanups, fn) }

// BenchmarkNew opens and closes an engine, and reports the median time of the opening.
func BenchmarkNew(b *testing.B) {
	var took []time.Duration
	for b.Loop() {
		t, begin := &oneTest{TB: b}, time.Now()
		streamtest.New(t)
		took = append(took, time.Since(begin))
		for _, fn := range slices.Backward(t.cleanups) {
			fn()
		}
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Nanoseconds()), "ns/open-p50")
}
