package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/stream"
)

var _ owntopic.Cluster = admin{}

// CreateOwnTopic implements owntopic.Cluster.
func (a admin) CreateOwnTopic(ctx context.Context, name string, c stream.TopicConfig) error {
	// Without the right to create, Kafka would not say that the topic exists.
	if _, err := a.conn.lookup(ctx, partition(name, 0)); !errors.Is(err, kafka.ErrUnknownTopic) {
		return err
	}
	err := a.createTopic(ctx, name, c, apply)
	if errors.Is(err, kafka.ErrTopicExists) { // another instance was faster, or the name collides with another
		if unseen := a.awaitPartitions(ctx, name, 1); unseen != nil {
			return fmt.Errorf("%w: %w", err, unseen)
		}
		return nil
	}
	return err
}

// IsKafka implements owntopic.Cluster.
func (a admin) IsKafka(ctx context.Context) (bool, error) {
	isRunnel, err := a.conn.isRunnel(ctx)
	return !isRunnel, err
}

// InSyncReplicas returns how many replicas of a topic's first partition are in sync. With it, runnel perf says what a record survives.
func (a admin) InSyncReplicas(ctx context.Context, topic string) (int, error) {
	m, err := a.conn.metadata(ctx, []string{topic})
	if err == nil {
		err = m.check(stream.TopicPartition{Topic: topic})
	}
	if err != nil {
		return 0, err
	}
	return m[topic].inSync[0], nil
}

// BrokerSettings returns the settings of some broker. With them, runnel perf says whether a Runnel server waits for its sync.
func (a admin) BrokerSettings(ctx context.Context) (map[string]string, error) {
	brokers, err := a.liveBrokers(ctx)
	if err != nil || len(brokers) == 0 {
		return nil, err
	}
	settings, _, err := a.conn.settings(ctx, brokerResource(brokers[0].NodeID))
	return settings, err
}

// TopicSettings implements owntopic.Cluster.
func (a admin) TopicSettings(ctx context.Context, topic string) (inEffect, own map[string]string, _ error) {
	return a.conn.settings(ctx, topicResource(topic))
}

// TopicDefault implements owntopic.Cluster.
func (a admin) TopicDefault(name string) (value string, isGiven bool) {
	value = a.client.options.TopicDefaults[name]
	return value, value != "" || a.client.options.leftToCluster[name]
}

// newTopicSettings returns the settings of a new topic, and the names of those that it can do without, the least important first.
func (a admin) newTopicSettings(topic string, c stream.TopicConfig) (settings map[string]string, optional []string) {
	o := &a.client.options
	settings = maps.Clone(o.TopicDefaults)
	maps.Copy(settings, a.namedSettings(c, settings))
	if settings[maxAheadSetting] == engineDefaults[maxAheadSetting] {
		optional = append(optional, maxAheadSetting)
	}
	if !kafka.IsRunnelTopic(topic) {
		return settings, optional
	}

	// A leader that has been out of sync would take the state back in time. A topic whose records expire holds no state.
	if settings["cleanup.policy"] == "compact" || settings["retention.ms"] == "-1" {
		settings[owntopic.UncleanElections] = cmp.Or(settings[owntopic.UncleanElections], "false")
	}
	for _, name := range owntopic.TuningSettings() {
		if o.leftToCluster[name] {
			delete(settings, name)
		} else if settings[name] != o.TopicDefaults[name] {
			optional = append(optional, name)
		}
	}
	return settings, optional
}

// negotiateTopic requests a new topic, and gives up the optional settings that the cluster refuses. Only the controller can tell
// which it accepts: it may have a policy, or be older than the brokers during an upgrade.
func (a admin) negotiateTopic(
	ctx context.Context, name string, c stream.TopicConfig, mode changeMode,
) (accepted newTopic, answer kmsg.CreateTopicsResponseTopic, err error) {
	settings, optional := a.newTopicSettings(name, c)
	without := func(names []string) newTopic {
		return newTopic{name, max(c.Partitions, 1), a.client.options.ReplicationFactor, a.withoutSettings(settings, names)}
	}
	isValid := func(t newTopic) bool {
		_, err := a.requestTopic(ctx, t, validate)
		return err == nil
	}
	var dropped []string
	for {
		accepted = without(dropped)
		answer, err = a.requestTopic(ctx, accepted, mode)
		if !isRefusedSetting(err) || len(optional) == 0 {
			return accepted, answer, err
		}
		i := slices.IndexFunc(optional, func(setting string) bool { return strings.Contains(err.Error(), setting) })
		if i < 0 { // the refusal names none, so look for the first that the cluster does not accept on top of those before it
			i = 0
			for i < len(optional)-1 && isValid(without(slices.Concat(dropped, optional[i+1:]))) {
				i++
			}
		}
		dropped = append(dropped, optional[i])
		optional = slices.Delete(optional, i, i+1)
	}
}

// isRefusedSetting reports whether the cluster may accept a new topic with other settings.
func isRefusedSetting(err error) bool {
	return isAny(err, kerr.InvalidConfig, kerr.PolicyViolation, kerr.InvalidRequest)
}

// withoutSettings returns a copy of settings in which some give way to another value in TopicDefaults, or else to the cluster's.
func (a admin) withoutSettings(settings map[string]string, names []string) map[string]string {
	rest := maps.Clone(settings)
	for _, name := range names {
		delete(rest, name)
		if given := a.client.options.TopicDefaults[name]; given != "" && given != settings[name] {
			rest[name] = given
		}
	}
	return rest
}
