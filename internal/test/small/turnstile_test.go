package small

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/examples/device/turnstile"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The office drops what a power cut repeats, and keeps the records of a wiped turnstile, whose offsets begin at 0 again.
func TestTurnstileCountsEachVisitorOnce(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		hub := streamtest.Kafka(t)
		streamtest.CreateTopic(t, hub.Engine, "passages", 3)
		var printed kit.Log
		streamtest.Go(t, func(ctx context.Context) error { return turnstile.Office(ctx, hub.Engine, &printed) })
		admitThree := func(eng *stream.Engine) {
			visitors := make(chan time.Time)
			streamtest.Go(t, func(ctx context.Context) error {
				return turnstile.Device(ctx, eng, "gate", visitors, []string{hub.Addr}, &cluster.Options{Dial: hub.Dial})
			})
			for range 3 {
				visitors <- time.Now()
				kit.Advance(100 * time.Millisecond)
			}
		}
		admitThree(eng)
		admitThree(streamtest.PowerCut(t, eng))
		admitThree(streamtest.New(t))
		kit.Advance(6 * time.Second)
		kit.Eq(t, "records with repeats", len(streamtest.ReadAll(t, hub.Engine, "passages")), 12)
		kit.Contains(t, printed.String(), `"gate" has had 9 visitors`)
	})
}
