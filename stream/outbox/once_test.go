package outbox

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A key names its queue and its job, whatever the names of the queue, the step and the scope.
func FuzzOnceKey(f *testing.F) {
	f.Add("billing", "charge", "", int64(7), true)
	f.Add(`a" "b`, "", "in \x00\xff", int64(-1), false)
	f.Fuzz(func(t *testing.T, queue, step, scope string, timestamp int64, hasRow bool) {
		parseOnceKey(queue + step + scope) // it must not panic

		record := identity.Record{Topic: "jobs", Partition: 3, Timestamp: timestamp}
		if hasRow {
			record = identity.Record{Topic: "jobs", Row: identity.Digest(step)}
		}
		stored := record
		stored.Offset = 12
		short := fmt.Sprintf("%+q %s", scope, stored.Name())
		for key, want := range map[string]onceJob{short: {"", true, record}, onceKey(queue, step, short): {queue, false, record}} {
			got, ok := parseOnceKey(key)
			kit.Eq(t, "valid", ok, true)
			kit.Eq(t, key, got, want)
		}
	})
}
