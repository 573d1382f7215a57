package ops

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// From every offset of a compacted log with markers and aborts, a shift passes exactly the records that a consumer gets.
func TestShiftAgreesWithConsumer(t *testing.T) {
	random := kit.Rand(t)
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx, tp := t.Context(), stream.TopicPartition{Topic: "t"}
		config := stream.TopicConfig{Cleanup: stream.CleanupCompact, SegmentBytes: 1024}
		kit.Check(t, e.Admin().CreateTopic(ctx, "t", config))
		producer := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "x"}))(t)
		for range 40 {
			tx := kit.Must(producer.Begin(ctx))(t)
			for range 1 + random.IntN(3) {
				kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t", Key: fmt.Append(nil, random.IntN(15)), Value: []byte("v")}))(t)
			}
			if random.IntN(3) == 0 {
				kit.Check(t, tx.Abort(ctx))
			} else {
				kit.Check(t, tx.Commit(ctx))
			}
		}
		kit.Advance(time.Minute)
		for _, committed := range []bool{false, true} {
			var offsets []int64
			req := ConsumeRequest{Topic: "t", Committed: committed}
			kit.Check(t, Consume.Run(ctx, &Target{client: e}, req, func(records []Record) error {
				for _, r := range records {
					offsets = append(offsets, r.Offset)
				}
				return nil
			}))
			counter := kit.Must(newRecordCounter(kit.Must(internals.Broker(e).Catalog.Partition(tp))(t), committed))(t)
			for at := range counter.end + 1 {
				next, _ := slices.BinarySearch(offsets, at)
				for _, n := range []int{-20, -3, -1, 0, 1, 2, 20} {
					want := at
					switch {
					case next+n > len(offsets):
						want = counter.end
					case next+n < 0:
						want = counter.start
					case n > 0:
						want = offsets[next+n-1] + 1
					case n < 0:
						want = offsets[next+n]
					}
					what := fmt.Sprintf("committed %v, %d from %d in %v", committed, n, at, offsets)
					kit.Eq(t, what, kit.Must(counter.shift(at, int64(n)))(t), want)
				}
			}
		}
	})
}
