package meta

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var wholeStore = jobtable.KeyRange{From: []byte{0}, To: []byte{0xff}}

// Compact never waits for good: neither for room that is taken after it has begun, nor in a store that fails.
func TestCompactEnds(t *testing.T) {
	for _, fails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			sim := vfs.NewSim(1)
			s := open(t, sim)
			defer s.Close()
			kit.Check(t, s.SetClock(Clock{}))
			sim.ReportFree(0)
			kit.Eq(t, "it has begun without room", kit.Must(s.Compact(wholeStore))(t), false)

			sim.ReportFree(-1)
			s.current.compactions.HasRoom = func() bool { return false }
			if fails {
				time.AfterFunc(grantInterval/2, func() {
					cause := errors.New("broken")
					s.Fail(cause)
					kit.Check(t, s.Recover(cause)) // it needs the lock that Compact holds
				})
			}
			_, err := s.Compact(wholeStore)
			kit.Eq(t, "it has failed", err != nil, fails)
			synctest.Wait()
			kit.Eq(t, "it works afterwards", kit.Must(s.Compact(wholeStore))(t), true)
		})
	}
}
