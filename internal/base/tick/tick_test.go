package tick_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/tick"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A late receiver gets one tick for all that it has missed, and the next on time. Many are late at once, for the race detector.
func TestLateReceivers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var receivers sync.WaitGroup
		for range 100 {
			receivers.Go(func() {
				ticker := tick.Every(time.Second)
				defer ticker.Stop()
				for range 50 {
					time.Sleep(2500 * time.Millisecond)
					<-ticker.C
					<-ticker.C
				}
			})
		}
		receivers.Wait()
		kit.Eq(t, "time", time.Since(began), 50*3*time.Second)
	})
}

func TestStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ticker := tick.Every(time.Second)
		<-ticker.C
		ticker.Stop()
		time.Sleep(time.Minute)
		kit.Eq(t, "ticks", len(ticker.C), 0)
	})
}
