package streamtest

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// FillTopic makes a topic act as if it, or its queue, had reached a bound. The topic needs no bound and no records for that. Producers
// wait, or get a stream.FullError with a RetryAfter of 1 s, and Kafka clients get KAFKA_STORAGE_ERROR. Work that was already accepted, such
// as a job's retries and children, goes on. The fault ends when lift is called, or the engine is replaced.
func FillTopic(t testing.TB, eng *stream.Engine, topic string) (lift func()) {
	t.Helper()
	found, err := internals.Broker(eng).Catalog.Topic(topic)
	if err != nil {
		t.Fatalf("streamtest: cannot fill the topic: %v", err)
	}
	var isSettled atomic.Bool
	settle := func() { isSettled.Store(true) }
	if in, ok := internals.Broker(eng).Injection.Injector.(*instance); !ok || in.machine != nil { // not under Torture; see setFault
		requireFiring(t, fmt.Sprintf("FillTopic of topic %q", topic), callLift, isSettled.Load)
	}
	empty := found.Fill(settle)
	return func() {
		settle()
		empty()
	}
}
