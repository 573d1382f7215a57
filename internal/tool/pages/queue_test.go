package pages

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// The page shows an optional setting only if it is set, and the dead-letter topic last.
func TestQueueSettings(t *testing.T) {
	q := ops.QueueSettings{MaxAttempts: -1}
	kit.Eq(t, "few", fmt.Sprint(queueSettings(&q)), "[{Attempts -1} {Lease –}]")
	q = ops.QueueSettings{
		MaxAttempts: 3, LeaseMillis: 30_000, DeadLetter: "dead", PerKey: 2, DedupWindowMillis: 5000, KeepDeadMillis: 7000,
	}
	kit.Eq(t, "all", fmt.Sprint(queueSettings(&q)), "[{Attempts 3} {Lease 30 seconds} {At a time for each key 2} "+
		"{Ids are remembered for 5 seconds} {Dead jobs are kept for 7 seconds} {Dead-letter topic dead}]")
}

// The page names the keys with the most open jobs, as text, and as Config.Hide leaves them.
func TestQueueKeys(t *testing.T) {
	eachShop(t, stream.QueueConfig{MaxOpenJobsPerKey: 3}, func(s *shop) {
		later := stream.NotBefore(time.Now().Add(time.Hour))
		for _, key := range []string{"<b>acme</b>", "shop", "<b>acme</b>", "single", "shop", "<b>acme</b>"} {
			record := kit.Must(script.Record(s.queue, "", later))(s.t)
			record.Key = []byte(key)
			kit.Must(s.queue.Producer().ProduceSync(s.t.Context(), &record))(s.t)
		}
		settle()
		s.sees("?queue=q", "Keys with the most open jobs Key Open jobs <b>acme</b> full 3 shop 2 Settings", "Open jobs of each key, at most 3")
		kit.Eq(s.t, "a key is markup", strings.Contains(s.get("?queue=q"), "<b>acme"), false)

		s.site.config.Hide = func(r *stream.Record) { r.Key = []byte("masked") }
		s.sees("?queue=q", "masked full 3 masked 2")
		for _, address := range []string{"?queue=q", "?group=q"} {
			kit.Eq(s.t, "a hidden key is shown", strings.Contains(s.request("GET", address, nil).Body.String(), "acme"), false)
		}
	})
}
