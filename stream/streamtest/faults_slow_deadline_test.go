package streamtest_test

import (
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A record that waits behind a slow one has its own DeliveryTimeout, even after the slow one has failed.
func TestRecordBehindASlowOneTimesOut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "in", 1)
		p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{DeliveryTimeout: time.Second}))(t)
		streamtest.SlowRecord(t, eng, "in", 1, time.Hour)
		for range 2 {
			began := time.Now()
			_, err := p.ProduceAll(t.Context(), []stream.Record{{Topic: "in"}}, nil)
			kit.Eq(t, "has timed out", errors.Is(err, stream.ErrTimeout), true)
			kit.Eq(t, "wait", time.Since(began).Round(time.Second), time.Second)
		}
	})
}
