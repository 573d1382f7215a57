package main

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// An import stops at a time before the topic's retention only on a cluster, since an engine counts from the append too.
func TestOldTimestampIsRefusedOnlyOnACluster(t *testing.T) {
	for _, onCluster := range []bool{false, true} {
		guard := timestampGuard{
			topic: ops.Topic{Topic: "t", Config: map[string]string{"retention.ms": "1000"}},
			now:   func() time.Time { return time.UnixMilli(5000) }, isImport: true, onCluster: onCluster,
		}
		kit.Check(t, guard.check(1, 4000))
		kit.Eq(t, "refused", guard.check(2, 3999) != nil, onCluster)
	}
}
