package ops

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func produceTo(t *testing.T, e *stream.Engine, records ...Record) {
	req := ProduceRequest{Topic: "t", Records: records}
	testkit.Check(t, Produce.Run(t.Context(), &Target{engine: e}, req, func(Produced) error { return nil }))
}

// A follower may pause for long. It says what was removed meanwhile, finds new partitions, and ends with its topic.
func TestConsumeFollowsChanges(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx, admin, target := t.Context(), e.Admin(), servePipes(t, e)
		testkit.Check(t, admin.CreateTopic(ctx, "t", stream.TopicConfig{}))
		for range 4 {
			produceTo(t, e, make([]Record, pollRecords)...)
		}
		err := Consume.Run(ctx, target, ConsumeRequest{Topic: "t", Follow: true}, func(rs []Record) error {
			if rs[0].Partition == 1 {
				return admin.DeleteTopic(ctx, "t")
			}
			if rs[0].Offset == 0 {
				time.Sleep(2 * replyTimeout)
				testkit.Check(t, admin.DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "t"}: 1900}))
				testkit.Check(t, admin.AddPartitions(ctx, "t", 2))
				produceTo(t, e, Record{Partition: 1})
			}
			return nil
		})
		if !errors.Is(err, stream.ErrUnknownTopic) {
			t.Fatal(err)
		}
		want := noteList{"t-0: offsets 1000 to 1899 were removed before they were read"}
		testkit.Eq(t, "notes", *target.observer.(*noteList), want)
	})
}

// Last keeps a partition's order when its timestamps go backwards.
func TestConsumeLastKeepsOrder(t *testing.T) {
	e := streamtest.New(t)
	testkit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 2}))
	produceTo(t, e, Record{Timestamp: 2}, Record{Timestamp: 9}, Record{Timestamp: 1}, Record{Partition: 1, Timestamp: 5})
	var times []int64
	req := ConsumeRequest{Topic: "t", Last: new(int64(3))}
	testkit.Check(t, Consume.Run(t.Context(), &Target{engine: e}, req, func(rs []Record) error {
		for _, r := range rs {
			times = append(times, r.Timestamp)
		}
		return nil
	}))
	testkit.Eq(t, "timestamps", times, []int64{5, 9, 1})
}

// Last merges partitions that alternate in a few reads. A read for each record would decode its whole batch each time.
func TestConsumeLastReadsInBulk(t *testing.T) {
	e := streamtest.New(t)
	testkit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 3}))
	var all, got []Record
	for i := range int64(150) {
		all = append(all, Record{int32(i % 3), i / 3, i, []byte{}, make([]byte, pollBytes/100), []Header{{Key: []byte("h")}}})
	}
	produceTo(t, e, all...)
	results, req := 0, ConsumeRequest{Topic: "t", Last: new(int64(140)), Max: new(int64(130))}
	testkit.Check(t, Consume.Run(t.Context(), &Target{engine: e}, req, func(rs []Record) error {
		got, results = append(got, rs...), results+1
		return nil
	}))
	testkit.Eq(t, "same records", reflect.DeepEqual(got, all[10:140]), true)
	testkit.Eq(t, "results", results, 2)
}
