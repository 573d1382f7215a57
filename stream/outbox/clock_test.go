package outbox

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/clockguard"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestPruningLeavesOutAJumpOfTheClock(t *testing.T) {
	const day = 24 * time.Hour
	began := time.UnixMilli(1_700_000_000_000)
	var clock pruneClock
	for _, step := range []struct{ elapsed, ahead, want time.Duration }{
		{0, 0, 0},
		{time.Minute, 40 * day, time.Minute},
		{2 * time.Minute, 0, 2 * time.Minute},
		{time.Hour, 40 * day, time.Hour},
		{2 * day, 40 * day, 42 * day}, // it has run steadily for a day
	} {
		now := began.Add(step.elapsed)
		reached := clock.reached(clockguard.Reading{Wall: now.Add(step.ahead).UnixMilli(), At: now})
		kit.Eq(t, "time that has been reached", reached.Sub(began), step.want)
	}
}
