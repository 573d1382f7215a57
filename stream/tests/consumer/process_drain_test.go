package consumer_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// After the context ends, the running transaction commits if it finishes within DrainTimeout. No other one begins.
func TestProcessDrains(t *testing.T) {
	const work = 3 * time.Second
	failure := errors.New("the function failed")
	for name, c := range map[string]struct {
		drain, took  time.Duration
		result, also error
		committed    int
	}{
		"off":      {},
		"in time":  {drain: 5 * time.Second, took: work, committed: 1},
		"too slow": {drain: time.Second, took: time.Second, also: stream.ErrTimeout},
		"failure":  {drain: 5 * time.Second, took: work, result: failure, also: failure},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Create(t, eng, "out", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 2)
				out := rig.NewConsumer(t, eng, stream.ConsumerConfig{
					Topics: []string{"out"}, Isolation: stream.ReadCommitted,
				})
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				var ended time.Time
				err := eng.Process(ctx, stream.ProcessConfig{
					Producer:   stream.ProducerConfig{TransactionalID: "x"},
					Consumer:   stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest},
					MaxRecords: 1, DrainTimeout: c.drain,
				}, func(ctx context.Context, tx stream.Txn, _ []stream.Record) error {
					kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "out"}))(t)
					time.Sleep(6 * time.Second) // does not count yet
					cancel()
					ended = time.Now()
					kit.Pause(ctx, work)
					return c.result
				})
				if !errors.Is(err, context.Canceled) || c.also != nil && !errors.Is(err, c.also) {
					t.Errorf("Process: %v", err)
				}
				kit.Eq(t, "time", time.Since(ended).Round(time.Second), c.took)
				kit.Eq(t, "output", len(rig.Poll(t, out, 0)), c.committed)
				kit.Eq(t, "offset", rig.GroupOf(t, eng).Offsets[rig.TP("a", 0)].Offset, int64(c.committed))
			})
		})
	}
	kit.Contains(t, (&stream.ProcessConfig{DrainTimeout: -1}).Validate().Error(), "DrainTimeout is negative")
}
