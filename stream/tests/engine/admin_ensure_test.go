package engine_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// EnsureTopic changes what the config names and nothing else, durably, and reports it. An error changes nothing.
func TestEnsureTopic(t *testing.T) {
	type settings = map[string]string
	type changes = []stream.SettingChange
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		a := g.Open().Admin()
		for _, step := range []struct {
			topic  string
			config stream.TopicConfig
			want   stream.TopicChange
			err    error
		}{
			{topic: "b", want: stream.TopicChange{Created: true, PartitionsAdded: 1}},
			{"a", stream.TopicConfig{Partitions: 2, Retention: time.Second, Cleanup: stream.CleanupCompact},
				stream.TopicChange{Created: true, PartitionsAdded: 2, Settings: changes{
					{Name: "cleanup.policy", New: "compact"}, {Name: "retention.ms", New: "1000"},
				}}, nil},
			{topic: "a"},
			{topic: "a", config: stream.TopicConfig{Partitions: 2, Retention: time.Second}},
			{"a", stream.TopicConfig{Partitions: 3, Config: settings{"max.compaction.lag.ms": "5", "retention.ms": "7"}},
				stream.TopicChange{PartitionsAdded: 1, Settings: changes{
					{Name: "max.compaction.lag.ms", New: "5"}, {Name: "retention.ms", Old: "1000", New: "7"},
				}}, nil},
			{topic: "a", config: stream.TopicConfig{Partitions: 2, Retention: time.Hour},
				err: stream.ErrInvalidPartitions},
			{topic: "a", config: stream.TopicConfig{Partitions: 9, Config: settings{"min.compaction.lag.ms": "6"}},
				err: stream.ErrInvalidConfig},
			{topic: "a", config: stream.TopicConfig{Retention: -1}, err: stream.ErrInvalidConfig},
			{topic: "A", err: stream.ErrTopicExists},
			{topic: "a/b", err: stream.ErrInvalidTopic},
		} {
			got, err := a.EnsureTopic(t.Context(), step.topic, step.config)
			if !errors.Is(err, step.err) {
				t.Fatalf("%+v: %v", step, err)
			}
			kit.Eq(t, "change", got, step.want)
			kit.Eq(t, "Changed", got.Changed(), step.want.PartitionsAdded > 0)
		}
		info := kit.Must(a.Topics(t.Context(), "a"))(t)[0]
		kit.Eq(t, "partitions", info.Partitions, 3)
		kit.Eq(t, "settings", info.Config,
			settings{"cleanup.policy": "compact", "max.compaction.lag.ms": "5", "retention.ms": "7"})

		a = g.Reopen(func(o *stream.Options) { o.ReadOnly = true }).Admin()
		kit.Eq(t, "after a restart", kit.Must(a.Topics(t.Context(), "a"))(t)[0], info)
		if _, err := a.EnsureTopic(t.Context(), "a", stream.TopicConfig{}); !errors.Is(err, stream.ErrReadOnly) {
			t.Errorf("read-only: %v", err)
		}
	})
}

// Concurrent calls of EnsureTopic all succeed, and one creates the topic.
func TestEnsureTopicConcurrently(t *testing.T) {
	eng := streamtest.New(t)
	var changed atomic.Int32
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			c, err := eng.Admin().EnsureTopic(t.Context(), "a", stream.TopicConfig{Partitions: 2})
			rig.Report(t, err)
			if c.Changed() {
				changed.Add(1)
			}
		})
	}
	wg.Wait()
	kit.Eq(t, "calls that changed something", changed.Load(), 1)
}
