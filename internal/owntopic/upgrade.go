package owntopic

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// leastTombstoneRetention is how long a compacted topic on Kafka keeps tombstones and transaction markers at least. A replica that
// is away for longer misses them, and has deleted keys and undecided transactions once it leads. An engine has no such replicas.
const leastTombstoneRetention = 24 * time.Hour

// IsOnKafka reports whether a client's topics may have replicas. That is assumed of a client that hides what it is.
func IsOnKafka(ctx context.Context, c stream.Client) (bool, error) {
	if cluster, ok := c.Admin().(Cluster); ok {
		return cluster.IsKafka(ctx)
	}
	return internals.EngineOf(c) == nil, nil
}

// DropsTombstonesEarly reports whether a compacted topic with these settings is unsafe on Kafka.
func DropsTombstonesEarly(settings map[string]string) bool {
	return isBelow(settings[TombstoneRetention], Millis(leastTombstoneRetention))
}

// tuningOn returns the topic's tuning for a client. A deadline for compaction in TopicDefaults replaces its own.
func (t Topic) tuningOn(ctx context.Context, c stream.Client) (map[string]string, error) {
	tuning := maps.Clone(t.Tuning)
	if lag, isGiven := topicDefault(c, CompactionLag); isGiven && tuning[CompactionLag] != "" {
		tuning[CompactionLag] = lag
		if lag == "" {
			delete(tuning, CompactionLag)
		}
	}
	if tuning[TombstoneRetention] == "" {
		return tuning, nil
	}
	isOnKafka, err := IsOnKafka(ctx, c)
	if least := tombstonesOnKafka(c); isOnKafka && isBelow(tuning[TombstoneRetention], least) {
		tuning[TombstoneRetention] = least
	}
	return tuning, err
}

// tombstonesOnKafka returns the delete.retention.ms for a client on Kafka. The program may ask for more than the least.
func tombstonesOnKafka(c stream.Client) string {
	least := Millis(leastTombstoneRetention)
	if given, _ := topicDefault(c, TombstoneRetention); isBelow(least, given) {
		return given
	}
	return least
}

var errChosen = errors.New("an operator or TopicDefaults has chosen the present value")

// Upgrade corrects two settings that a compacted topic may have from an earlier release or from the cluster's defaults: tombstones
// that go too early for Kafka, and no deadline for compaction although Tuning has one. It changes no value that an operator has given
// the topic. It warns of what it cannot correct, and fails only if it cannot read the settings.
func (t Topic) Upgrade(ctx context.Context, c stream.Client, logger *slog.Logger) error {
	inEffect, own, err := t.settings(ctx, c)
	if err != nil {
		return err
	}
	isOnKafka, err := IsOnKafka(ctx, c)
	if err != nil {
		return err
	}

	if isOnKafka && DropsTombstonesEarly(inEffect) {
		given, isGiven := topicDefault(c, TombstoneRetention)
		isLeftToCluster := isGiven && given == ""
		isOurs := own[TombstoneRetention] == "" || own[TombstoneRetention] == t.Tuning[TombstoneRetention]
		wanted := tombstonesOnKafka(c)
		err := errChosen
		if isOurs && !isLeftToCluster {
			err = t.set(ctx, c, logger, TombstoneRetention, wanted)
		}
		if err != nil && ctx.Err() == nil {
			logger.Warn("the topic keeps tombstones for less than a day, so a broker that is away for longer can corrupt its state; "+
				"raise "+TombstoneRetention, "topic", t.Name, "from", inEffect[TombstoneRetention], "to", wanted, "error", err)
		}
	}

	tuning, err := t.tuningOn(ctx, c)
	if err != nil {
		return err
	}
	if wanted := tuning[CompactionLag]; wanted != "" && own[CompactionLag] == "" && !isBelow(inEffect[CompactionLag], wanted) {
		if err := t.set(ctx, c, logger, CompactionLag, wanted); err != nil && ctx.Err() == nil {
			logger.Warn("compaction has no deadline, so the topic may collect segments and keep deleted values; set "+CompactionLag,
				"topic", t.Name, "to", wanted, "error", err)
		}
	}
	return ctx.Err()
}

// settings returns the settings that are known to be in effect for the topic, and those of them that are its own.
func (t Topic) settings(ctx context.Context, c stream.Client) (inEffect, own map[string]string, _ error) {
	if cluster, ok := c.Admin().(Cluster); ok {
		return cluster.TopicSettings(ctx, t.Name)
	}
	infos, err := c.Admin().Topics(ctx, t.Name)
	if err != nil {
		return nil, nil, err
	}
	return infos[0].Config, infos[0].Config, nil
}

func (t Topic) set(ctx context.Context, c stream.Client, logger *slog.Logger, name, value string) error {
	err := c.Admin().AlterTopic(ctx, t.Name, map[string]string{name: value})
	if err == nil {
		logger.Info("a setting of the topic has been updated", "topic", t.Name, name, value)
	}
	return err
}

func topicDefault(c stream.Client, name string) (value string, isGiven bool) {
	if cluster, ok := c.Admin().(Cluster); ok {
		return cluster.TopicDefault(name)
	}
	return "", false
}

// isBelow reports whether both values are numbers, and a is the lower.
func isBelow(a, b string) bool {
	x, errA := strconv.ParseInt(a, 10, 64)
	y, errB := strconv.ParseInt(b, 10, 64)
	return errA == nil && errB == nil && x < y
}
