package elected

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A report keeps to Kafka's limit. It leaves out only the entries that do not fit, and never denies a topic.
func TestLongReports(t *testing.T) {
	long := strings.Repeat("x", maxReport)
	kit.Eq(t, "a long entry", newReport([]string{"a", "b"}, []string{"a@01" + long, "b@02:5:7"}), "a,b,b@02:5:7")
	kit.Eq(t, "ends", report("a,b,b@02:5:7").copiedEnds("b@02"), []int64{5, 7})
	kit.Eq(t, "too many topics may be any", newReport([]string{"a", long}, nil).lists("c"), true)
}

// What another client has put into a group causes no panic, and an offer returns its topics.
func FuzzReports(f *testing.F) {
	f.Add([]byte("jobs,jobs@01:5"), "jobs")
	f.Add(offer{topics: []string{"jobs"}}.encode(), "jobs@01")
	f.Fuzz(func(t *testing.T, data []byte, topic string) {
		offeredTopics(data).lists(topic)
		Group{Metadata: map[stream.TopicPartition]string{firstOf(topic): reportPrefix + string(data)}}.reportAt(topic)
		for _, end := range report(data).copiedEnds(topic) {
			kit.Eq(t, "the end is an offset", end >= 0, true)
		}
		topics := []string{topic}
		encoded := offer{topics: topics}.encode()
		kit.Eq(t, "topics", offeredTopics(append(encoded, data...)), newReport(topics, nil))
	})
}
