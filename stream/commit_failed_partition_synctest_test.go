package stream_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// E2, F4: a partition that fails just as an automatic commit looks at it is left out, and no other: they are committed,
// and read.
func TestAutomaticCommitLeavesOutWhatFailsMeanwhile(t *testing.T) {
	for _, then := range []string{"poll", "close"} {
		t.Run(then, func(t *testing.T) {
			var fails func() // when the commit meets the partition, which has lost records since it was read
			events := func(o *stream.Options) {
				o.Events.OffsetClamped = func(string, stream.TopicPartition, int64, int64) { fails() }
			}
			inBubble(t, events, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *states) {
				create(t, eng, "a", 2)
				p := newProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
				fail := func() {
					failing(sim, "topics/a-0", vfs.OpSync, vfs.OpCreate, vfs.OpTruncate)
					_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
					wantErr(t, err, stream.ErrPartitionFailed)
				}
				met := 0
				fails = func() {
					met++
					fail()
					synctest.Wait() // no attempt to open it is under way
					for _, f := range testkit.Must(sim.List("/data/topics/a-0"))(t) {
						testkit.Check(t, sim.Remove("/data/topics/a-0/"+f.Name))
					}
					sim.Inject(nil)
					time.Sleep(15 * time.Second) // it is opened again, and has lost what was durable
				}
				testkit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				fill(t, eng, tp("a", 0), 1, 5)
				fill(t, eng, tp("a", 1), 0, 5)
				c := newConsumer(t, eng, stream.ConsumerConfig{
					Group: "g", Reset: stream.ResetEarliest, CommitInterval: time.Second,
				})
				testkit.Check(t, c.Assign(tp("a", 0), tp("a", 1)))
				testkit.Eq(t, "polled", len(poll(t, c, 99)), 10)
				fail()
				sim.Inject(nil)
				time.Sleep(15 * time.Second) // it is there again
				fill(t, eng, tp("a", 1), 5, 6)
				if then == "close" {
					testkit.Check(t, c.Close(t.Context()))
				} else {
					_, err := c.Poll(t.Context(), 99)
					var part *stream.PartitionError
					if !errors.As(err, &part) || part.TopicPartition != tp("a", 0) {
						t.Errorf("error %v", err)
					}
					testkit.Eq(t, "read on", poll(t, c, 99), numbers(5, 6))
				}
				testkit.Eq(t, "met", met, 1)
				offsets := groupOf(t, eng).Offsets
				testkit.Eq(t, "committed", offsets[tp("a", 1)].Offset, 5)
				if o, ok := offsets[tp("a", 0)]; ok {
					t.Errorf("of the failed one %d is committed", o.Offset)
				}
			})
		})
	}
}
