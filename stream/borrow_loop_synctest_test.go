package stream_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// B1: what a loop has yielded with Borrow is the caller's until the next poll, also when the loop is left in the middle
// of what it has fetched and the segment is deleted then. The next poll goes on with the record behind, or where the
// log begins by now.
func TestBorrowedRecordsOutliveTheLoop(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		t.Run(map[bool]string{true: "segment deleted", false: "segment there"}[deleted], func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				eng := testkit.Must(stream.Open(t.TempDir(), &stream.Options{MinFree: -1, CleanInterval: time.Second}))(t)
				defer func() { testkit.Check(t, eng.Close()) }()
				testkit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{SegmentBytes: 1 << 12}))
				fill(t, eng, tp("a", 0), 0, 5000)
				c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: true})
				var got []stream.Record
				for r, err := range c.Records(t.Context()) {
					testkit.Check(t, err)
					if got = append(got, r); len(got) == 3 {
						break
					}
				}
				next := numbers(3, 4)
				if deleted {
					testkit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{tp("a", 0): 4999}))
					next = numbers(4999, 5000)
				}
				time.Sleep(time.Minute)
				synctest.Wait()
				testkit.Eq(t, "yielded", values(got), numbers(0, 3))
				testkit.Eq(t, "polled", poll(t, c, 1), next)
			})
		})
	}
}
