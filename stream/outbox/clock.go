package outbox

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/clockguard"
)

// pruneClock keeps a jump of the wall clock from deleting what Once remembers, and the rows that a restore would need.
type pruneClock struct{ guard clockguard.Detector }

// reached returns the time that has surely been reached. The first reading is trusted.
func (c *pruneClock) reached(now clockguard.Reading) time.Time {
	if !c.guard.HasResumed() {
		c.guard.Resume(clockguard.State{}, now)
	}
	return time.UnixMilli(now.Wall).Add(-c.guard.Observe(now))
}
