package crash

import (
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// oldAdditions names the directory of a topic that was created with RetentionBytes, has got a second partition after a group's commit,
// and has a start mark there. Its first archive has the number firstWithAdditions.
const (
	oldAdditions       = "additions"
	firstWithAdditions = 15
)

func makeOldAdditionsDir(t *testing.T, dir string) {
	ctx := hangContext(t)
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	createTopic(t, eng, "t", stream.TopicConfig{RetentionBytes: 8 << 20})
	kit.Check(t, eng.Admin().SetOffsets(ctx, "g", stream.Offsets{part("t", 0): {}}))
	kit.Check(t, eng.Admin().AddPartitions(ctx, "t", 2))
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
	for _, value := range []string{"hidden", "first", "second"} {
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Partition: 1, Value: []byte(value)}))(t)
	}
	kit.Check(t, eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{part("t", 1): 1}))
}

func openOldAdditions(t *testing.T, dir string) {
	ctx := hangContext(t)
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	beside := openAt(t, dir, stream.Options{ReadOnly: true})
	defer func() { kit.Check(t, beside.Close()) }()
	kit.Eq(t, "the start beside the writer", kit.Must(beside.Admin().StartOffsets(ctx, part("t", 1)))(t)[part("t", 1)].Offset, 1)

	kit.Eq(t, "segment.bytes", kit.Must(internals.Broker(eng).Catalog.Topic("t"))(t).Settings().SegmentBytes, 2<<20)
	c := kit.Must(eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}}))(t)
	kit.Eq(t, "the group's position in the added partition", kit.Must(c.Position(part("t", 1)))(t), 1)
}
