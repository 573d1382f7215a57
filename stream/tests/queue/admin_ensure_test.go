package queue_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// No client's EnsureTopic turns on a DeleteFinished that a repair has suspended, and each client's AlterTopic does.
func TestEnsureTopicKeepsDeleteFinishedSuspended(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		admin := r.client().Admin()
		setting := func() string {
			return kit.Must(r.eng.Admin().Topics(r.ctx, "lines"))(t)[0].Config[broker.DeleteFinished]
		}
		r.ok(r.eng.Admin().AlterTopic(r.ctx, "lines", map[string]string{broker.DeleteFinished: broker.Suspended}))
		change := kit.Must(admin.EnsureTopic(r.ctx, "lines", stream.TopicConfig{DeleteFinished: true}))(t)
		kit.Eq(t, "changed settings", len(change.Settings), 0)
		kit.Eq(t, "after EnsureTopic", setting(), broker.Suspended)
		r.ok(admin.AlterTopic(r.ctx, "lines", map[string]string{broker.DeleteFinished: "true"}))
		kit.Eq(t, "after AlterTopic", setting(), "true")
	})
}
