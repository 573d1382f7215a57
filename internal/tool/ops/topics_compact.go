package ops

import (
	"context"
	"strings"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// CompactTopic removes at once the records that a topic's settings would remove eventually.
var CompactTopic = define("topics.compact", Write, compactTopic)

// CompactRequest names the topic to compact.
type CompactRequest struct {
	Topic string `json:"topic"`
}

// TopicCompacted is the result of CompactTopic; see stream.CompactInfo.
type TopicCompacted struct {
	Topic    string `json:"topic"`
	Freed    int64  `json:"freed_bytes"`
	TooYoung int64  `json:"too_young_offsets"`
}

func compactTopic(ctx context.Context, e *stream.Engine, req CompactRequest, out Out[TopicCompacted]) error {
	info, err := e.Compact(ctx, req.Topic)
	if err != nil {
		return err
	}
	if info.TooYoung > 0 {
		out.Notef("min.compaction.lag.ms keeps the newest records of %s from being compacted, "+
			"so the values that they replace or delete are still there", req.Topic)
	}
	if readers := readersOf(e, req.Topic); len(readers) > 1 {
		out.Notef("a finished record of %s stays until all of these have finished it: %s", req.Topic, strings.Join(readers, ", "))
	}
	return out.Send(TopicCompacted{req.Topic, info.Freed, info.TooYoung})
}

// readersOf returns the names of the queues and groups that read a topic, if the topic deletes finished records. After an error it
// returns none, since the names are only needed for a note.
func readersOf(e *stream.Engine, topic string) []string {
	t, err := internals.Broker(e).Catalog.Topic(topic)
	if err != nil || !t.DeletesFinished() {
		return nil
	}
	readers, _ := t.Readers()
	return readers.Names()
}
