package stream_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A consumer passes over control records without a word, also where nothing follows: its position, and what it commits,
// is the log end.
func TestControlRecordsAtTheEnd(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 0, 2)
		tx := begin(t, txnProducer(t, eng, "x"))
		put(t, tx, tp("a", 0), "2")
		testkit.Check(t, tx.Commit(t.Context()))
		c := newConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: time.Second,
		})
		testkit.Eq(t, "values", poll(t, c, 10), numbers(0, 3))
		testkit.Eq(t, "nothing more", len(poll(t, c, 10)), 0)
		testkit.Eq(t, "position", testkit.Must(c.Position(tp("a", 0)))(t), 4)
		testkit.Check(t, c.Commit(t.Context()))
		testkit.Eq(t, "committed", committed(t, c, tp("a", 0)), 4)
		for _, at := range []int64{3, 4} { // at the marker, and at the end
			testkit.Check(t, c.Seek(tp("a", 0), at))
			testkit.Eq(t, "nothing", len(poll(t, c, 10)), 0)
			testkit.Eq(t, "position", testkit.Must(c.Position(tp("a", 0)))(t), 4)
		}
		fill(t, eng, tp("a", 0), 3, 5)
		testkit.Eq(t, "values behind it", poll(t, c, 10), numbers(3, 5))
	})
}
