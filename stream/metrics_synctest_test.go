package stream_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A cancelled record counts as failed once, even if the rest of its batch fails later.
func TestMetricsCountAFailedRecordOnce(t *testing.T) {
	onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		p := newProducer(t, eng, stream.ProducerConfig{MaxInFlight: 1, DeliveryTimeout: time.Minute})
		put(t, p, tp("a", 0), "opens the log")
		release := d.hang()
		defer release()
		ctx, cancel := context.WithCancel(t.Context())
		// The first record is in flight. The other two wait in one batch.
		for _, ctx := range []context.Context{t.Context(), ctx, t.Context()} {
			p.Produce(ctx, &stream.Record{Topic: "a"}, nil)
			synctest.Wait()
		}
		cancel()
		synctest.Wait()
		testkit.Eq(t, "failed records after one was cancelled", p.Metrics().Failed, 1)
		time.Sleep(2 * time.Minute)
		testkit.Eq(t, "failed records after the other two timed out", p.Metrics().Failed, 3)
	})
}

// A record whose sync fails counts as failed once, whichever call has sent it.
func TestMetricsCountAFailedSync(t *testing.T) {
	for name, produce := range verbs {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				p := newProducer(t, eng, stream.ProducerConfig{})
				put(t, p, tp("a", 0), "opens the log")
				failing(d.Sim, "topics/a-0", vfs.OpSync)
				_, err := produce(p, t.Context(), &stream.Record{Topic: "a"})
				wantErr(t, err, stream.ErrOutcomeUnknown)
				d.Inject(nil)
				time.Sleep(time.Minute) // the partition recovers
				testkit.Eq(t, "failed records", p.Metrics().Failed, 1)
			})
		})
	}
}
