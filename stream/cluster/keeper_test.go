package cluster_test

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// A server without full queues is refused at once. It would run jobs early and twice.
func TestFullQueuesNeedARunnel(t *testing.T) {
	kit.LongOnly(t, "it needs loopback")
	fake := kit.Must(kfake.NewCluster(kfake.NumBrokers(1)))(t)
	defer fake.Close()
	_, err := cluster.Connect(t.Context(), fake.ListenAddrs(), &cluster.Options{FullQueues: true})
	if !errors.Is(err, stream.ErrUnsupported) {
		t.Fatalf("got %v", err)
	}
}
