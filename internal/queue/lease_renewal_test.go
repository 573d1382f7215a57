package queue

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The settings of an earlier version have no MaxRunTime. A program's queue then gets the default. (F15)
func TestMaxRunTimeOfOldSettings(t *testing.T) {
	kit.Eq(t, "a program's queue", lease.MaxRunTime(meta.Queue{}), time.Hour)
	kit.Eq(t, "a client's queue", lease.MaxRunTime(meta.Queue{ExternalOnly: true}), 0)
}
