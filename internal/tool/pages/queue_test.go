package pages

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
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
