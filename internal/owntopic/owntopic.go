// Package owntopic creates the topics in which Runnel keeps state of its own, on any client.
//
// Such a topic needs a few settings, and is only faster or smaller with others. A cluster's policy may refuse those others, and the
// program may lack the right to change them. Neither keeps a feature from starting.
//
// On a cluster the requests are sent by Cluster.CreateOwnTopic. The topics that exist only there, those of keepers and of
// sequences, go to that method directly.
package owntopic

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Cluster is implemented by the Admin of a cluster's client.
type Cluster interface {
	// CreateOwnTopic creates a topic unless it exists, without the tuning that the cluster refuses. For an existing topic it needs
	// only the right Describe.
	CreateOwnTopic(ctx context.Context, name string, c stream.TopicConfig) error
	// IsKafka reports whether the cluster is anything but a Runnel server.
	IsKafka(ctx context.Context) (bool, error)
	// TopicSettings returns the settings that are in effect for a topic, and those of them that are its own.
	TopicSettings(ctx context.Context, topic string) (inEffect, own map[string]string, _ error)
	// TopicDefault returns an entry of Options.TopicDefaults. An empty value leaves the setting to the cluster.
	TopicDefault(name string) (value string, isGiven bool)
}

// Topic describes one of Runnel's own topics.
type Topic struct {
	Name string
	// Needs is what the feature cannot work without.
	Needs stream.TopicConfig
	// Tuning has the other settings, by Kafka's names, as they suit an engine. On Kafka, tombstones stay for at least a day.
	Tuning map[string]string
}

// Compacted describes a compacted topic with one partition.
func Compacted(name string, tuning map[string]string) Topic {
	return Topic{Name: name, Needs: stream.TopicConfig{Partitions: 1, Cleanup: stream.CleanupCompact}, Tuning: tuning}
}

// Create creates the topic unless it exists. It leaves an existing topic as it is, since an operator may have tuned it. Other
// instances may call it at the same time.
func (t Topic) Create(ctx context.Context, c stream.Client) error {
	tuning, err := t.tuningOn(ctx, c)
	if err != nil {
		return err
	}
	err = t.create(ctx, c.Admin(), t.with(tuning))
	if isRefusal(err) && len(tuning) > 0 {
		return t.create(ctx, c.Admin(), t.Needs)
	}
	return err
}

func (t Topic) create(ctx context.Context, admin stream.Admin, config stream.TopicConfig) error {
	if cluster, ok := admin.(Cluster); ok {
		return cluster.CreateOwnTopic(ctx, t.Name, config)
	}
	if _, err := admin.Topics(ctx, t.Name); !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	err := admin.CreateTopic(ctx, t.Name, config)
	if errors.Is(err, stream.ErrTopicExists) { // EnsureTopic tells a faster instance from a topic whose name collides
		_, err = admin.EnsureTopic(ctx, t.Name, t.Needs)
	}
	return err
}

// Impose is like Create, but also gives an existing topic what it needs, and the tuning that the cluster accepts.
func (t Topic) Impose(ctx context.Context, c stream.Client) error {
	tuning, err := t.tuningOn(ctx, c)
	if err != nil {
		return err
	}
	_, err = c.Admin().EnsureTopic(ctx, t.Name, t.with(tuning))
	if !isRefusal(err) || len(tuning) == 0 {
		return err
	}
	if _, err := c.Admin().EnsureTopic(ctx, t.Name, t.Needs); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(tuning)) {
		_, err := c.Admin().EnsureTopic(ctx, t.Name, t.with(map[string]string{name: tuning[name]}))
		if err != nil && !isRefusal(err) {
			return err
		}
	}
	return nil
}

// with returns what the topic needs, together with some tuning.
func (t Topic) with(tuning map[string]string) stream.TopicConfig {
	config := t.Needs
	config.Config = map[string]string{}
	maps.Copy(config.Config, tuning)
	maps.Copy(config.Config, t.Needs.Config)
	return config
}

// isRefusal reports whether a request might succeed with fewer settings.
func isRefusal(err error) bool {
	return errors.Is(err, stream.ErrInvalidConfig) || errors.Is(err, stream.ErrUnsupported) || errors.Is(err, kafka.ErrAccessDenied)
}

// TuningSettings returns the names of the settings that every one of Runnel's own topics can do without, the least important first.
func TuningSettings() []string {
	return []string{"segment.ms", "segment.bytes", CompactionLag, TombstoneRetention, UncleanElections}
}

// Kafka's names of some settings.
const (
	CompactionLag      = "max.compaction.lag.ms"
	TombstoneRetention = "delete.retention.ms"
	UncleanElections   = "unclean.leader.election.enable"
)

// Millis returns a duration as the value of a setting.
func Millis(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) }
