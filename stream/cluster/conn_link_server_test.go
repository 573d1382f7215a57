package cluster_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
)

// Neither a record nor a stored batch can be cut, and each of these takes a minute.
func TestLargestRecordCrossesASlowLink(t *testing.T) {
	for _, buffer := range []int{64 << 10, 4 << 20} {
		behindLink(t, slowlink.Config{Rate: slowest, Buffer: buffer}, func(t *testing.T, b *farBroker) {
			create(t, b.Engine, "t", 1)
			rs := noise("t", 1, 1_000_000)
			requireAtReceipts(t, b.Engine, rs, kit.Must(produceAll(t, b.client, stream.ProducerConfig{}, rs))(t))
			start := time.Now()
			readSlowly(t, newConsumer(t, b.client, groupOfT), 1)
			requireShare(t, 0.9, 1_000_000, slowest, start)
		})
	}
}
