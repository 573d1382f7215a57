package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// isReserved reports whether a topic's name has a meaning of its own on a cluster.
func isReserved(name string) bool {
	return name == JournalTopic || name == "_runnel_sequences" || kafka.IsInternalTopic(name)
}

// keepAll are the engine's defaults. They keep every record and its timestamp, whatever the cluster's defaults are.
var keepAll = map[string]string{
	"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1", "message.timestamp.type": "CreateTime",
}

// finalSettings returns a topic's settings after the switch.
func (l Limits) finalSettings(source map[string]string) map[string]string {
	settings := maps.Clone(keepAll)
	settings["max.message.bytes"] = strconv.Itoa(cmp.Or(l.MessageBytes, broker.DefaultMaxMessageBytes))
	maps.Copy(settings, source)
	delete(settings, broker.DeleteFinished) // Kafka knows neither
	delete(settings, broker.MaxBacklogBytes)
	// Kafka refuses segments below 1 MiB, and a batch that is larger than a segment.
	limit, _ := strconv.Atoi(settings["max.message.bytes"])
	raise(settings, "segment.bytes", max(limit, 1<<20))
	return settings
}

// settingsAtSwitch returns the settings that a topic gets at the switch. These are its finalSettings, with one exception. With
// FullQueues, a topic that has DeleteFinished and no retention.ms keeps DeleteFinished, which the cluster's client turns into a
// retention.
func (r *run) settingsAtSwitch(t *topic) map[string]string {
	settings := r.limits.finalSettings(t.Config)
	if r.gainsRetention(t) {
		delete(settings, "retention.ms")
		settings[broker.DeleteFinished] = "true"
	}
	return settings
}

func (r *run) gainsRetention(t *topic) bool {
	return r.options.FullQueues && t.config.DeleteFinished && t.Config["retention.ms"] == ""
}

// stagedSettings returns a topic's settings until the switch. They allow batches as large as an ordinary chunk, or of batchBytes if
// that is more.
func (l Limits) stagedSettings(source map[string]string, batchBytes int) map[string]string {
	settings := l.finalSettings(source)
	maps.Copy(settings, keepAll)
	raise(settings, "max.message.bytes", max(batchBytes, l.chunkBytes()))
	raise(settings, "segment.bytes", batchBytes)
	return settings
}

// raise raises a setting to least, if the setting is present and lower.
func raise(settings map[string]string, name string, least int) {
	if n, err := strconv.Atoi(settings[name]); err == nil && n < least {
		settings[name] = strconv.Itoa(least)
	}
}

// topic is a topic during one pass.
type topic struct {
	Topic
	*topicState
	config       broker.Config
	parts        []*partition
	tuning       map[string]string // see takeTuning
	needsOrigins bool              // see origin.go

	mu    sync.Mutex
	limit int // the target accepts batches of this size
}

// takeTuning moves the settings that a processor's state topic can do without from t.Config to t.tuning. The program has not chosen
// them, so a cluster that refuses them must not fail the move.
func (r *run) takeTuning(t *topic) {
	if !strings.HasPrefix(t.Name, kafka.StateTopicPrefix) {
		return
	}
	isTuning := func(name, _ string) bool { return slices.Contains(owntopic.TuningSettings(), name) }
	t.tuning = r.limits.finalSettings(t.Config)
	maps.DeleteFunc(t.tuning, func(name, value string) bool { return !isTuning(name, value) })
	t.Config = maps.Clone(t.Config)
	maps.DeleteFunc(t.Config, isTuning)
}

// raiseLimit raises the target topic's size limits so that a batch of this size fits. That is needed if the source holds the batch
// compressed, or has lowered its limit since it stored the batch.
func (r *run) raiseLimit(ctx context.Context, t *topic, size int) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if size <= t.limit {
		return nil
	}
	t.limit = size
	return r.alter(ctx, t, r.limits.stagedSettings(t.Config, size))
}

// alter sets a topic's settings, and removes those that the source has dropped during the move.
func (r *run) alter(ctx context.Context, t *topic, set map[string]string) error {
	if err := r.target.Check(ctx); err != nil { // Kafka fences no change of settings
		return err
	}
	return r.target.Alter(ctx, t.Name, set, t.settingsBeyond(set))
}

// settingsBeyond returns the settings that the move has given the target, and that are not in set.
func (t *topic) settingsBeyond(set map[string]string) []string {
	return slices.DeleteFunc(slices.Clone(t.settings), func(name string) bool { return set[name] != "" })
}

// checkFinalSettings asks the cluster whether it would accept a topic's final settings. At the switch, a refusal would come
// after the whole copy, with the program stopped.
func (r *run) checkFinalSettings(ctx context.Context, t *topic) error {
	set := r.settingsAtSwitch(t)
	return about("cannot give it its final settings at the switch",
		r.target.CheckAlter(ctx, t.Name, set, t.settingsBeyond(set)))
}

// prepare returns the topics that are still to be moved, and makes them ready for records on the cluster. It also returns the shared
// topics that are to be added to. It checks all topics before it changes any.
func (r *run) prepare(ctx context.Context, snapshot Snapshot) ([]*topic, []*sharedTopic, error) {
	var topics []*topic
	for _, source := range snapshot.Topics {
		if isReserved(source.Name) {
			r.notef("topic %s is not moved: its name is reserved on the cluster", source.Name)
			continue
		}
		if sharingOf(&source) != nil {
			continue
		}
		config, err := broker.ParseConfig(source.Config)
		if err != nil {
			return nil, nil, fmt.Errorf("topic %s: %w", source.Name, err)
		}
		if snapshot.Cleans && config.Compact && config.DeleteRetention == 0 {
			return nil, nil, fmt.Errorf("%w: topic %s has delete.retention.ms=0, so the move could miss tombstones: raise it",
				stream.ErrInvalidConfig, source.Name)
		}
		limit, _ := strconv.Atoi(r.limits.stagedSettings(source.Config, 0)["max.message.bytes"])
		t := &topic{Topic: source, config: config, limit: limit}
		r.takeTuning(t)
		if r.gainsRetention(t) {
			r.notef("topic %s: with %s, the queues delete its records after 7 days, once the groups with offsets there have read them",
				source.Name, broker.DeleteFinished)
		} else if config.DeleteFinished {
			r.notef("topic %s: Kafka has no %s, so only retention deletes finished records there",
				source.Name, broker.DeleteFinished)
		}
		if config.MaxBacklogBytes > 0 {
			r.notef("topic %s: Kafka has no %s, so the topic is never full there; only retention limits its size",
				source.Name, broker.MaxBacklogBytes)
		}
		topics = append(topics, t)
	}
	if err := eachTopic(ctx, topics, r.inspect); err != nil {
		return nil, nil, err
	}

	all := len(topics)
	topics = slices.DeleteFunc(topics, func(t *topic) bool { return t.topicState != nil && t.switched })
	if len(topics) < all {
		r.notef("topics that have been switched are left as they are")
	}
	shared, err := r.inspectShared(ctx, snapshot, len(topics) > 0)
	if err != nil {
		return nil, nil, err
	}
	if err := eachTopic(ctx, topics, r.stage); err != nil {
		return nil, nil, err
	}

	for _, t := range topics {
		t.topicState = r.journal.topics[t.Name]
		for n, tp := range partitionsOf(t.Name, len(t.Partitions)) {
			p := &partition{partitionState: t.partition(int32(n)), tp: tp, topic: t, source: t.Partitions[n]}
			t.parts = append(t.parts, p)
		}
	}
	if err := eachTopic(ctx, topics, r.checkFinalSettings); err != nil {
		return nil, nil, err
	}
	return topics, shared, nil
}

// eachTopic calls fn for all topics, concurrently. An error names its topic.
func eachTopic(ctx context.Context, topics []*topic, fn func(context.Context, *topic) error) error {
	return forEach(ctx, len(topics), func(ctx context.Context, i int) error {
		return about("topic "+topics[i].Name, fn(ctx, topics[i]))
	})
}

// inspect refuses a target topic that the move must not write to. It sets t.topicState if the topic is dedicated.
func (r *run) inspect(ctx context.Context, t *topic) error {
	infos, err := r.admin.Topics(ctx, t.Name)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return nil
	} else if err != nil {
		return err
	}

	info := infos[0]
	state := r.journal.topics[t.Name]
	dedicated := state != nil && state.targetID == info.ID
	switch policy := info.Config["cleanup.policy"]; {
	case info.ID == t.ID:
		return errOwnTopic
	case dedicated && state.sourceID != t.ID:
		return r.takenf("the cluster's topic is the copy of another directory's, or of one that has been deleted")
	case dedicated && state.switched:
		if err := checkUnwritten(&t.Topic, state); err != nil {
			return err
		}
	case info.Partitions > len(t.Partitions):
		return r.takenf("it has %d partitions on the cluster, and %d at the source", info.Partitions, len(t.Partitions))
	case !dedicated:
		return r.checkEmpty(ctx, partitionsOf(t.Name, info.Partitions))
	case !state.hasFinalSettings && policy != "" && policy != "delete":
		return conflictf("its cleanup.policy on the cluster was changed to %s during the move", policy)
	}
	t.topicState = state
	return nil
}

var errOwnTopic = fmt.Errorf("%w: the cluster serves the source's own topic", stream.ErrInvalidConfig)

// checkUnwritten refuses a source topic that has grown since its switch.
func checkUnwritten(t *Topic, state *topicState) error {
	for n, p := range t.Partitions {
		if next := state.partition(int32(n)).nextOffset(); p.End > next {
			return fmt.Errorf("%w: the source was written to after the switch; partition %d from offset %d is not moved",
				ErrConflict, n, next)
		}
	}
	return nil
}

// checkEmpty refuses partitions of the target that have records. Markers, as from a fence, do not count.
func (r *run) checkEmpty(ctx context.Context, tps []stream.TopicPartition) error {
	starts, ends, err := r.bounds(ctx, tps)
	for i := 0; err == nil && i < len(tps); i++ {
		err = r.target.Scan(ctx, tps[i], starts[tps[i]].Offset, ends[tps[i]].Offset, func(batch.Batch) error {
			return r.takenf("it already has records on the cluster")
		})
	}
	return err
}

// stage creates or adjusts the target topic, and dedicates it to its source.
func (r *run) stage(ctx context.Context, t *topic) error {
	config := stream.TopicConfig{Partitions: len(t.Partitions), Config: r.limits.stagedSettings(t.Config, 0)}
	settings := entry{Op: opSettings, Topic: t.Name, Names: slices.Sorted(maps.Keys(t.Config))}
	if t.topicState != nil {
		if err := r.restage(ctx, t, settings); err != nil {
			return err
		}
	}

	if err := r.target.Check(ctx); err != nil {
		return err
	}
	target := owntopic.Topic{Name: t.Name, Needs: config, Tuning: t.tuning}
	if err := target.Impose(ctx, r.client); err != nil || t.topicState != nil {
		return err
	}

	if size := config.Config["segment.bytes"]; size != t.Config["segment.bytes"] {
		r.notef("topic %s: segment.bytes is raised to %s, as Kafka requires", t.Name, size)
	}
	infos, err := r.admin.Topics(ctx, t.Name)
	if err != nil {
		return err
	}
	return r.journal.write(ctx, entry{Op: opDedicate, Topic: t.Name, SourceID: t.ID, TargetID: infos[0].ID}, settings)
}

// restage updates the target topic and the journal if the source has gained or dropped settings.
func (r *run) restage(ctx context.Context, t *topic, settings entry) error {
	if slices.Equal(t.settings, settings.Names) {
		return nil
	}
	if err := r.alter(ctx, t, r.limits.stagedSettings(t.Config, 0)); err != nil {
		return err
	}
	return r.journal.write(ctx, settings)
}

func partitionsOf(topic string, n int) []stream.TopicPartition {
	tps := make([]stream.TopicPartition, n)
	for i := range tps {
		tps[i] = stream.TopicPartition{Topic: topic, Partition: int32(i)}
	}
	return tps
}

// bounds returns the target's log starts and ends.
func (r *run) bounds(ctx context.Context, tps []stream.TopicPartition) (starts, ends stream.Offsets, err error) {
	if len(tps) == 0 {
		return nil, nil, nil
	}
	if starts, err = r.admin.StartOffsets(ctx, tps...); err == nil {
		ends, err = r.admin.EndOffsets(ctx, tps...)
	}
	return starts, ends, err
}
