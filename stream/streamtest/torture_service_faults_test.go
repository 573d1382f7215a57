package streamtest_test

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/stream/streamtest"
)

// Kafka does not tell a producer with acks=1 that it lacks replicas.
func TestRetriableRefusalWithLeaderAcks(t *testing.T) {
	s := serviceOf(ignoresErrors, kgo.RecordRetries(0), kgo.DisableIdempotentWrite(), kgo.RequiredAcks(kgo.LeaderAck()))
	fails(t, only(s, streamtest.FaultRetriableRefusal), "refused with NOT_LEADER_")
}
