package wire

import (
	"reflect"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Each large request has its entries counted, so the count allocates nothing.
func TestCountingEntriesAllocatesNothing(t *testing.T) {
	kit.CountsExactAllocations(t)
	topic := kmsg.FetchRequestTopic{Partitions: make([]kmsg.FetchRequestTopicPartition, 1000)}
	request := reflect.ValueOf(kmsg.FetchRequest{Topics: []kmsg.FetchRequestTopic{topic}})
	kit.Eq(t, "entries", countEntries(request), 1001)
	kit.Eq(t, "allocations", testing.AllocsPerRun(10, func() { countEntries(request) }), 0)
}
