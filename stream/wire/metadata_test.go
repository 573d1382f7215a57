package wire

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Metadata tells all topics from none, creates a topic only if the client allows it, and advertises the address.
func TestMetadata(t *testing.T) {
	eng := kit.Must(stream.OpenMemory(&stream.Options{AutoCreate: &stream.TopicConfig{Partitions: 2}}))(t)
	defer eng.Close()
	c := connect(t, kit.Must(Serve(eng, nil, &Options{Advertise: "broker.invalid:7"}))(t))
	type topics = []kmsg.MetadataRequestTopic
	ask := func(version int16, create bool, ts topics, want ...string) {
		t.Helper()
		resp := call[*kmsg.MetadataResponse](c,
			&kmsg.MetadataRequest{Version: version, AllowAutoTopicCreation: create, Topics: ts})
		kit.Eq(t, "brokers", resp.Brokers, []kmsg.MetadataResponseBroker{{NodeID: 1, Host: "broker.invalid", Port: 7}})
		var got []string
		for _, t := range resp.Topics {
			got = append(got, fmt.Sprintf("%s/%d/%d", orEmpty(t.Topic), len(t.Partitions), t.ErrorCode))
		}
		kit.Eq(t, "name/partitions/code", got, want)
	}
	ask(13, false, topics{{Topic: new("a")}}, "a/0/3")
	ask(13, true, topics{{Topic: new("a")}, {Topic: new("a")}, {Topic: new("a b")}}, "a/2/0", "a b/0/17")
	ask(13, true, topics{{Topic: new("__consumer_offsets")}, {Topic: new("__transaction_state")}},
		"__consumer_offsets/0/3", "__transaction_state/0/3")
	id := kit.Must(internals.Broker(eng).Catalog.Topic("a"))(t).ID()
	ask(13, true, topics{{TopicID: id}, {TopicID: [16]byte{1}}}, "a/2/0", "/0/100")
	ask(0, false, topics{}, "a/2/0")
	for _, v := range []int16{1, 13} {
		ask(v, false, topics{})
		ask(v, false, nil, "a/2/0")
	}
}
