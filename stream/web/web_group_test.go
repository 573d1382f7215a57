package web_test

import (
	"context"
	"fmt"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	partitionNames = regexp.MustCompile(`">(t-\d+)</a></th>`)
	offsetLinks    = regexp.MustCompile(`href="([^"]*)" title="The first unread record"`)
)

// The partition in which a stopped group is behind comes first, although its log is not open, and links to the first unread record.
func TestGroupLeadsToItsUnreadRecord(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, eng, "t", 120)
		p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
		for _, value := range numbered(5) {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Partition: 99, Value: []byte(value)}))(t)
		}
		kit.Check(t, eng.Admin().SetOffsets(ctx, "g", stream.Offsets{{Topic: "t", Partition: 99}: {Offset: 3}}))

		h := localPage(streamtest.Restart(t, eng), nil)
		page := get(t, h, "?group=g")
		kit.Eq(t, "the first row", find(partitionNames, page)[0], "t-99")
		records := find(offsetLinks, page)
		kit.Eq(t, "links to records", len(records), 1)
		shows(t, get(t, h, records[0]), "value 3")
	})
}

// The lag does not drop while a member's partitions wait for their next owner.
func TestLagAgreesDuringARebalance(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, eng, "t", 2)
		config := stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, ManualCommit: true}
		staying, leaving := kit.Must(eng.NewConsumer(ctx, config))(t), kit.Must(eng.NewConsumer(ctx, config))(t)
		polling, stop := context.WithTimeout(ctx, time.Minute)
		defer stop()
		var polls sync.WaitGroup
		for _, c := range []stream.Consumer{staying, leaving} {
			polls.Go(func() { _, _ = c.Poll(polling, 1) }) // the topic is empty, so it only lets the member join
		}
		polls.Wait()

		p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
		for partition := range int32(2) {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Partition: partition}))(t)
		}
		check := func(state string) {
			g := kit.Must(eng.Admin().Groups(ctx, "g"))(t)[0]
			kit.Eq(t, "the state", fmt.Sprint(g.State), state)
			kit.Eq(t, "partitions with a lag", len(g.Lag), 2)
			kit.Eq(t, "the metrics", eng.Metrics().Groups["g"].Lag, 2)
			kit.Eq(t, "links to records", len(find(offsetLinks, get(t, localPage(eng, nil), "?group=g"))), 2)
		}
		check("Stable")
		kit.Check(t, leaving.Close(ctx))
		kit.Advance(time.Second)
		check("CompletingRebalance")
	})
}

// Retention has passed the offset of one group, and the other group has no offset in the partition.
func TestGroupLeadsToTheFirstRecordThatIsLeft(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, eng, "t", 2)
		p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
		for _, value := range numbered(5) {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte(value)}))(t)
		}
		kit.Check(t, eng.Admin().SetOffsets(ctx, "passed", stream.Offsets{{Topic: "t"}: {Offset: 1}}))
		kit.Check(t, eng.Admin().SetOffsets(ctx, "elsewhere", stream.Offsets{{Topic: "t", Partition: 1}: {}}))
		kit.Check(t, eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "t"}: 3}))

		h := localPage(eng, nil)
		for _, group := range []string{"passed", "elsewhere"} {
			shows(t, get(t, h, find(offsetLinks, get(t, h, "?group="+group))[0]), "value 3")
		}
	})
}
