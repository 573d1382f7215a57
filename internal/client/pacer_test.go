package client

import (
	"math"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// After a rest, a slow rate allows one start at once, and a fast one those of maxBurst.
func TestPacerSavesUpLittle(t *testing.T) {
	for rate, want := range map[float64]int{math.SmallestNonzeroFloat64: 0, 1: 1, 100: 1, 1000: 51} {
		pacer := NewPacer(rate)
		now := time.Unix(0, 0)
		pacer.Start(now)
		now = now.Add(time.Hour)
		starts := 0
		for ; !pacer.Next().After(now); starts++ {
			pacer.Start(now)
		}
		kit.Eq(t, "starts", starts, want)
	}
}
