package stream

import (
	"context"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// TopicChange says what Admin.EnsureTopic did. The zero value means that the topic was already as requested.
type TopicChange struct {
	Created         bool
	PartitionsAdded int             // for a new topic, the number of all its partitions
	Settings        []SettingChange // sorted by name; for a new topic, all settings that were given
}

// Changed reports whether the topic was created or changed.
func (c TopicChange) Changed() bool { return c.Created || c.PartitionsAdded > 0 || len(c.Settings) > 0 }

// SettingChange is the change of one topic setting.
type SettingChange struct {
	Name     string // Kafka's name, such as retention.ms
	Old, New string // Old is "" if the topic used the default
}

func (a admin) EnsureTopic(ctx context.Context, name string, c TopicConfig) (TopicChange, error) {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return TopicChange{}, err
	}
	if err := c.Validate(); err != nil {
		return TopicChange{}, err
	}
	set := c.settings()
	old, err := diskwatch.Result(ctx, a.e.b.Disk(), func() (meta.Topic, error) {
		return a.e.b.Catalog.EnsureTopic(name, c.Partitions, set)
	}, nil)
	if err != nil {
		return TopicChange{}, err
	}
	set = broker.EnsuredSettings(set, old.Config)
	change := TopicChange{
		Created: old.Partitions == 0, PartitionsAdded: max(c.Partitions, old.Partitions, 1) - old.Partitions,
	}
	for _, k := range slices.Sorted(maps.Keys(set)) {
		if set[k] != old.Config[k] {
			change.Settings = append(change.Settings, SettingChange{Name: k, Old: old.Config[k], New: set[k]})
		}
	}
	return change, a.e.b.Remote.Await(ctx)
}
