package wire

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A client that ignores the throttle time is still held to its rate.
func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{ProduceRate: 10_000, FetchRate: 5000})
		start := time.Now()
		for range 11 {
			r.put(sizedBatch(9900), 0)
		}
		resp := call[*kmsg.ProduceResponse](r.rawClient, r.produceRequest(sizedBatch(9900), 0))
		kit.Eq(t, "throttle in 0.1 s", (resp.ThrottleMillis+50)/100, 10)
		kit.Eq(t, "produce", time.Since(start).Round(time.Second), 10*time.Second)
		r, start = r.another(), time.Now()
		for i := range int64(11) {
			kit.Eq(t, "batches", r.bases(r.fetched(r.fetchRequest(i, 0))[0]), []int64{i})
		}
		kit.Eq(t, "fetch", time.Since(start).Round(time.Second), 19*time.Second)
	})
}
