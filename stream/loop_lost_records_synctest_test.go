package stream_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// A Records loop drops the records that it has fetched ahead once the consumer learns that the partition has lost
// them. It goes on with the records that have those offsets now.
func TestRecordsLoopDropsLostRecords(t *testing.T) {
	const durable = 2
	for name, yielded := range map[string]int{
		"position before the loss": durable - 1,
		"position at the loss":     durable,
		"position inside the loss": durable + 1,
	} {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				p := newProducer(t, eng, stream.ProducerConfig{})
				for _, v := range numbers(0, durable) {
					put(t, p, tp("a", 0), v)
				}
				fill(t, eng, tp("a", 0), durable, 6) // not synced
				m := newMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				var got []string
				for r, err := range m.Records(ctx) {
					if err != nil {
						wantErr(t, err, context.DeadlineExceeded)
						break
					}
					if got = append(got, string(r.Value)); len(got) == yielded {
						lose(t, d.Sim, eng)
						testkit.Eq(t, "log end after the failure", endOf(t, eng, tp("a", 0)), durable)
						fill(t, eng, tp("a", 0), 100, 105)
						testkit.Check(t, m.Commit(ctx)) // the consumer learns of the loss
					}
				}
				want := append(numbers(0, max(yielded, durable)), numbers(100, 105)...)
				testkit.Eq(t, "records yielded when 2 to 5 are lost during the loop", got, want)
			})
		})
	}
}
