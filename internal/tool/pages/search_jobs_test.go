package pages

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestFindCoversAllQueuesAndStates(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.start("order-70", "step:broken")
		s.start("order-7", "shared")
		s.start("order-8", "shared sleep:nap")
		other := kit.Must(s.client.NewQueue(s.t.Context(), stream.QueueConfig{Group: "audit", Topics: []string{"q"}}))(s.t)
		defer other.Close(s.t.Context())
		settle()

		s.sees("?find=order-7", "Found 4 jobs. The search is complete.", "succeeded order-7 script in q", "dead order-70 script in q",
			"ready order-70 script in audit")
		s.sees("?find=order-", "Found 6 jobs.")
		s.sees("?find=shared", "Found 4 jobs.", "succeeded order-7", "waiting order-8")
		s.sees("?find=rder", "Found 0 jobs.")
	})
}
