package wire

import (
	"encoding/binary"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Clients that stall in huge requests, or do not read huge responses, leave memory for ordinary ones.
func TestStalledClientsLeaveMemory(t *testing.T) {
	const memory = 8 << 20
	for _, fetching := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, rigConfig{MaxRequestBytes: memory, RequestMemory: memory})
			b := sizedBatch(100_000)
			for range 10 {
				r.put(b, 0, 1, 2)
			}
			for i := range 12 {
				if fetching {
					r.another().send(r.fetchRequest(0, 0, 1, 2))
				} else {
					r.another().Write(append(binary.BigEndian.AppendUint32(nil, memory>>(i%4)), make([]byte, readBuffer)...))
				}
				synctest.Wait()
			}
			start := time.Now()
			r.put(b, 0)
			kit.Eq(t, "first batch", r.bases(r.fetched(r.fetchRequest(0, 0))[0])[0], 0)
			kit.Eq(t, "wait", time.Since(start), 0)
		})
	}
}
