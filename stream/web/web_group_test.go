package web_test

import (
	"regexp"
	"testing"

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
