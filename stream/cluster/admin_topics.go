package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// admin implements stream.Admin.
type admin struct {
	client *clusterClient
	conn   *conn // the client's
}

// engineDefaults are set on every new topic, because a cluster's defaults would delete or refuse records that the
// engine keeps.
var engineDefaults = map[string]string{
	"retention.ms": "-1", "retention.bytes": "-1", "cleanup.policy": "delete",
	maxAheadSetting: strconv.FormatInt(math.MaxInt64, 10),
}

// maxAheadSetting came with Kafka 3.6. Before, timestamps had no limit by default.
const maxAheadSetting = "message.timestamp.after.max.ms"

// changeMode says whether a request changes the cluster.
type changeMode bool

const (
	apply    changeMode = false
	validate changeMode = true // the cluster only checks the rights, the values and its policies
)

// checkConfig is c.Validate, and also refuses what a cluster cannot do.
func (a admin) checkConfig(c stream.TopicConfig) error {
	if err := c.Validate(); err != nil || a.client.hasFullQueues() {
		return err
	}
	if deletesFinished(c) {
		return fmt.Errorf("%w: Kafka cannot delete finished records (DeleteFinished, %s); set a retention instead",
			kafka.ErrUnsupported, broker.DeleteFinished)
	}
	return nil
}

// checkBound returns ErrUnsupported if c names a topic's bound, and the server is not a Runnel.
func (a admin) checkBound(ctx context.Context, c stream.TopicConfig) error {
	if _, isNamed := c.Config[broker.MaxBacklogBytes]; !isNamed && c.MaxBacklogBytes == 0 {
		return nil
	}
	isRunnel, err := a.conn.isRunnel(ctx)
	if err != nil || (isRunnel && a.client.elected() == nil) {
		return err
	}
	return fmt.Errorf("%w: Kafka cannot bound the backlog of a topic (MaxBacklogBytes, %s); only a queue can have bounds there",
		kafka.ErrUnsupported, broker.MaxBacklogBytes)
}

// deletesFinished reports whether c asks for DeleteFinished, by its field or by its name.
func deletesFinished(c stream.TopicConfig) bool {
	given, _ := broker.ParseConfig(c.Config)
	return c.DeleteFinished || given.DeleteFinished
}

// namedSettings returns the settings that c sets explicitly, by Kafka's names. before has the settings that the topic would have
// without c.
func (a admin) namedSettings(c stream.TopicConfig, before map[string]string) map[string]string {
	m := map[string]string{}
	maps.Copy(m, c.Config)
	if c.DeleteFinished {
		m[broker.DeleteFinished] = "true"
	}
	for name, n := range map[string]int64{
		"segment.bytes": c.SegmentBytes, "retention.bytes": c.RetentionBytes,
		"retention.ms": ceilMillis(c.Retention), "delete.retention.ms": ceilMillis(c.DeleteRetention),
		"max.compaction.lag.ms": ceilMillis(c.MaxCompactionLag), broker.MaxBacklogBytes: c.MaxBacklogBytes,
	} {
		if n != 0 {
			m[name] = strconv.FormatInt(n, 10)
		}
	}

	policies := map[stream.Cleanup]string{stream.CleanupCompact: "compact", stream.CleanupCompactDelete: "compact,delete"}

	// The default policy is not named, so that EnsureTopic leaves a topic's own alone.
	if policy, ok := policies[c.Cleanup]; ok {
		m["cleanup.policy"] = policy
	}
	a.translateDeleteFinished(m, before)
	return m
}

// translateDeleteFinished replaces the setting DeleteFinished, which Kafka does not know, with a retention.ms of
// elected.FinishedRetention. It does not override a retention that the topic had before, or that the program leaves to the cluster.
// Without a keeper, checkConfig has made sure that DeleteFinished is off. If the keeper is a Runnel, it changes nothing.
func (a admin) translateDeleteFinished(settings, before map[string]string) {
	if a.client.keeperLink.Load() != nil {
		return
	}
	given, _ := broker.ParseConfig(map[string]string{broker.DeleteFinished: settings[broker.DeleteFinished]})
	switch {
	case settings["retention.ms"] != "":
	case given.DeleteFinished && cmp.Or(before["retention.ms"], "-1") == "-1" && !a.client.options.leftToCluster["retention.ms"]:
		settings["retention.ms"] = elected.FinishedRetention
	case !given.DeleteFinished && settings[broker.DeleteFinished] != "" && before["retention.ms"] == elected.FinishedRetention:
		settings["retention.ms"] = "-1"
	}
	delete(settings, broker.DeleteFinished)
}

// CreateTopic returns when all brokers show the topic, so that the next call finds it whichever broker it asks.
func (a admin) CreateTopic(ctx context.Context, name string, c stream.TopicConfig) error {
	ctx = usercode.OrBackground(ctx)
	if err := a.createTopic(ctx, name, c, apply); err != nil {
		return err
	}
	settings := maps.Clone(a.client.options.TopicDefaults)
	maps.Copy(settings, a.namedSettings(c, settings))
	a.fitNewTopic(ctx, name, settings)
	if !deletesFinished(c) {
		a.fitNewAge(ctx, name, settings)
	}
	return nil
}

func (a admin) createTopic(ctx context.Context, name string, c stream.TopicConfig, mode changeMode) error {
	if err := cmp.Or(a.checkConfig(c), kafka.CheckTopicName(name), a.checkBound(ctx, c)); err != nil {
		return err
	}
	brokers, err := a.liveBrokers(ctx)
	if err != nil {
		return err
	}
	if mode == apply && len(brokers) > 1 {
		err = a.createReplicated(ctx, name, c, brokers)
	} else {
		_, _, err = a.negotiateTopic(ctx, name, c, mode)
	}
	if err != nil || mode == validate {
		return err
	}
	return a.awaitPartitions(ctx, name, max(c.Partitions, 1))
}

// requestTopic sends CreateTopics, and returns what the cluster says of the topic.
func (a admin) requestTopic(ctx context.Context, topic newTopic, mode changeMode) (answer kmsg.CreateTopicsResponseTopic, err error) {
	t := kmsg.CreateTopicsRequestTopic{
		Topic: topic.name, NumPartitions: int32(topic.partitions), ReplicationFactor: int16(topic.replicas),
	}
	for k, v := range topic.settings {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: k, Value: &v})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = append(req.Topics, t)
	req.ValidateOnly = mode == validate
	err = update(ctx, a.conn, req, func(resp *kmsg.CreateTopicsResponse) error {
		for _, answer = range resp.Topics {
			return codeError(answer.ErrorCode, topic.name, answer.ErrorMessage)
		}
		return errNoResponse
	})
	return answer, err
}

// awaitBrokers waits until every reachable broker shows a change of a topic. The controller responds earlier.
func (a admin) awaitBrokers(
	ctx context.Context, topic string, shows func(context.Context, kmsg.Requestor) (bool, error),
) error {
	defer a.client.topicChanged(topic)
	err := a.conn.retry(ctx, func(ctx context.Context) error {
		brokers, err := a.conn.brokers(ctx)
		for _, b := range brokers {
			if ok, err := shows(ctx, a.conn.Broker(int(b.NodeID))); (!ok || err != nil) && !errors.Is(err, errConnect) {
				return cmp.Or(err, errNotYet)
			}
		}
		return err
	})
	if err != nil {
		return kafka.OutcomeUnknown(err)
	}
	return nil
}

// awaitPartitions waits until the brokers show at least n partitions of a topic.
func (a admin) awaitPartitions(ctx context.Context, topic string, n int) error {
	return a.awaitBrokers(ctx, topic, func(ctx context.Context, broker kmsg.Requestor) (bool, error) {
		m, err := readMetadata(ctx, broker, []string{topic})
		if errors.Is(err, ErrAccessDenied) { // the right to create does not include Describe
			return true, nil
		}
		return len(m[topic].leaders) >= n, err
	})
}

// EnsureTopic creates or updates a topic. It sends several requests, so another client may create or grow the topic between them.
// EnsureTopic does not treat that as an error.
func (a admin) EnsureTopic(ctx context.Context, name string, c stream.TopicConfig) (stream.TopicChange, error) {
	ctx = usercode.OrBackground(ctx)
	var none stream.TopicChange
	if err := cmp.Or(a.checkConfig(c), a.checkBound(ctx, c)); err != nil {
		return none, err
	}
	m, err := a.conn.lookup(ctx, partition(name, 0))
	if errors.Is(err, kafka.ErrUnknownTopic) {
		if err = a.CreateTopic(ctx, name, c); err == nil {
			set := a.namedSettings(c, a.client.options.TopicDefaults)
			return stream.TopicChange{
				Created: true, PartitionsAdded: max(c.Partitions, 1), Settings: settingChanges(nil, set),
			}, nil
		}
		if errors.Is(err, kafka.ErrTopicExists) && a.awaitPartitions(ctx, name, 1) == nil { // another client was faster
			m, err = a.conn.lookup(ctx, partition(name, 0))
		}
	}
	if err != nil {
		return none, err
	}

	have := len(m[name].leaders)
	if c.Partitions != 0 && c.Partitions < have {
		return none, fmt.Errorf("%w: %s has %d, not %d", kafka.ErrInvalidPartitions, name, have, c.Partitions)
	}
	if deletesFinished(c) {
		ctx = client.ForQueue(ctx)
	}
	var all, own map[string]string
	if len(a.namedSettings(c, nil)) > 0 { // reading them takes a right of its own
		if all, own, err = a.conn.settings(ctx, topicResource(name)); err != nil {
			return none, err
		}
	}

	set := broker.EnsuredSettings(a.namedSettings(c, all), own)
	change := stream.TopicChange{PartitionsAdded: max(c.Partitions-have, 0), Settings: settingChanges(own, set)}
	if len(change.Settings) > 0 {
		if err := a.alterTopicSettings(ctx, name, newValues(change.Settings)); err != nil {
			return none, err
		}
	}
	if !affectsAge(newValues(change.Settings)) { // else alterTopicSettings has checked it
		a.checkAge(ctx, name, all, own, hasFittedAge(own) && c.Config["segment.ms"] == "")
	}

	// If this step fails after the settings have changed, the call has had a part of its effect.
	if change.PartitionsAdded > 0 {
		err := a.AddPartitions(ctx, name, c.Partitions)
		if errors.Is(err, kafka.ErrInvalidPartitions) && a.awaitPartitions(ctx, name, c.Partitions) == nil {
			change.PartitionsAdded = 0 // another client was faster
		} else if err != nil && len(change.Settings) > 0 {
			return none, kafka.OutcomeUnknown(err)
		} else if err != nil {
			return none, err
		}
	}
	return change, nil
}

// settingChanges returns the settings of set that differ from old, by name.
func settingChanges(old, set map[string]string) (changes []stream.SettingChange) {
	shown := withoutDefaults(old)
	for _, k := range slices.Sorted(maps.Keys(set)) {
		if !sameSetting(old[k], set[k]) {
			changes = append(changes, stream.SettingChange{Name: k, Old: shown[k], New: set[k]})
		}
	}
	return changes
}

// newValues returns the new value of each changed setting. A request should name only these, since a policy may refuse other
// settings even with the values that they already have.
func newValues(changes []stream.SettingChange) map[string]string {
	values := map[string]string{}
	for _, c := range changes {
		values[c.Name] = c.New
	}
	return values
}

// sameSetting compares values, which a broker reports in a spelling of its own.
func sameSetting(a, b string) bool {
	x, errX := strconv.ParseFloat(a, 64)
	y, errY := strconv.ParseFloat(b, 64)
	return (errX == nil && errY == nil && x == y) || strings.ReplaceAll(a, " ", "") == strings.ReplaceAll(b, " ", "")
}

// withoutDefaults hides engineDefaults and a fitted segment.ms, so that a topic shows the same settings as on the engine.
func withoutDefaults(settings map[string]string) map[string]string {
	m := maps.Clone(settings)
	maps.DeleteFunc(m, func(k, v string) bool { return engineDefaults[k] == v })
	if hasFittedAge(m) {
		delete(m, "segment.ms")
	}
	return m
}

// DeleteTopic deletes a topic, and waits until no broker shows the topic's id. It compares ids, because a new topic may have the
// name by then.
func (a admin) DeleteTopic(ctx context.Context, name string) error {
	ctx = usercode.OrBackground(ctx)
	old, err := a.conn.lookup(ctx, partition(name, 0))
	if err != nil {
		return err
	}
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.TopicNames = []string{name}
	req.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: &name}}
	err = update(ctx, a.conn, req, func(resp *kmsg.DeleteTopicsResponse) error {
		for _, t := range resp.Topics {
			return codeError(t.ErrorCode, name, t.ErrorMessage)
		}
		return errNoResponse
	})
	if err != nil {
		return err
	}
	return a.awaitBrokers(ctx, name, func(ctx context.Context, broker kmsg.Requestor) (bool, error) {
		m, err := readMetadata(ctx, broker, []string{name})
		return m[name].leaders == nil || m[name].id != old[name].id, err // before Kafka 2.8, topics have no ids
	})
}

func (a admin) Topics(ctx context.Context, names ...string) ([]stream.TopicInfo, error) {
	ctx = usercode.OrBackground(ctx)
	all := len(names) == 0
	if all {
		names = nil
	}
	m, err := a.conn.metadata(ctx, names)
	if err != nil {
		return nil, err
	}

	if all {
		names = slices.Sorted(maps.Keys(m))
	}
	var out []stream.TopicInfo
	for _, name := range names {
		if err := m.check(partition(name, 0)); err != nil {
			return nil, err
		}
		switch inEffect, own, err := a.conn.settings(ctx, topicResource(name)); {
		case all && errors.Is(err, kafka.ErrUnknownTopic): // deleted meanwhile
		case (all || client.AreSettingsOptional(ctx)) && errors.Is(err, ErrAccessDenied):
			out = append(out, stream.TopicInfo{Name: name, ID: m[name].id, Partitions: len(m[name].leaders)})
		case err != nil:
			return nil, err
		default:
			if isFitted(inEffect, own) { // on the engine it is a default
				delete(own, "segment.bytes")
			}
			// Like engineDefaults, this is the client's own choice, and a TopicConfig could not take it.
			if own[inSyncSetting] == strconv.Itoa(safeInSync) && a.client.options.TopicDefaults[inSyncSetting] == "" {
				delete(own, inSyncSetting)
			}
			out = append(out, stream.TopicInfo{
				Name: name, ID: m[name].id, Partitions: len(m[name].leaders), Config: withoutDefaults(own),
			})
		}
	}
	return out, nil
}

func (a admin) AddPartitions(ctx context.Context, topic string, total int) error {
	ctx = usercode.OrBackground(ctx)
	if err := (&stream.TopicConfig{Partitions: total}).Validate(); err != nil {
		return err
	}
	m, err := a.conn.lookup(ctx, partition(topic, 0))
	if err != nil {
		return err
	}
	if have := len(m[topic].leaders); total <= have {
		return fmt.Errorf("%w: topic %s has %d partitions, %d requested", kafka.ErrInvalidPartitions, topic, have, total)
	}

	req := kmsg.NewPtrCreatePartitionsRequest()
	req.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: int32(total)}}
	err = update(ctx, a.conn, req, func(resp *kmsg.CreatePartitionsResponse) error {
		for _, t := range resp.Topics {
			return codeError(t.ErrorCode, topic, t.ErrorMessage)
		}
		return errNoResponse
	})
	if err != nil {
		return err
	}
	return a.awaitPartitions(ctx, topic, total)
}

// AlterTopic changes a topic's settings. A setting in unset returns to its value in Options.TopicDefaults if it has one there, and
// otherwise to the cluster's default.
func (a admin) AlterTopic(ctx context.Context, topic string, set map[string]string, unset ...string) error {
	ctx = usercode.OrBackground(ctx)
	if _, err := a.conn.lookup(ctx, partition(topic, 0)); err != nil {
		return err
	}
	if a.client.elected() != nil && slices.Contains(unset, broker.DeleteFinished) && set[broker.DeleteFinished] == "" {
		unset = slices.DeleteFunc(slices.Clone(unset), func(name string) bool { return name == broker.DeleteFinished })
		set = maps.Collect(maps.All(set))
		set[broker.DeleteFinished] = "false"
	}
	if a.client.elected() != nil && set[broker.DeleteFinished] != "" && a.checkConfig(stream.TopicConfig{Config: set}) == nil {
		before, _, err := a.conn.settings(ctx, topicResource(topic))
		if err != nil {
			return err
		}
		set = maps.Clone(set)
		a.translateDeleteFinished(set, before)
	}
	want, err := a.wantedSettings(set, unset)
	if err := cmp.Or(err, a.checkBound(ctx, stream.TopicConfig{Config: set})); err != nil {
		return err
	}
	return a.alterTopicSettings(ctx, topic, want)
}

// wantedSettings checks the arguments of AlterTopic, and converts them to the map that alterSettings takes.
func (a admin) wantedSettings(set map[string]string, unset []string) (map[string]string, error) {
	errs := []error{a.checkConfig(stream.TopicConfig{Config: set})} // Kafka reports only the first fault
	want := map[string]string{}
	maps.Copy(want, set)
	for _, k := range unset {
		if _, both := set[k]; both {
			errs = append(errs, fmt.Errorf("%w: %s is both set and unset", kafka.ErrInvalidConfig, kafka.Printable(k)))
		}
		want[k] = a.client.options.TopicDefaults[k]
	}
	a.translateDeleteFinished(want, nil)
	return want, errors.Join(errs...)
}

// alterSettings changes settings, and waits until the brokers show them. An empty value unsets.
func (a admin) alterSettings(ctx context.Context, of resource, want map[string]string) error {
	if err := a.requestSettings(ctx, of, want, apply); err != nil {
		return err
	}
	err := a.awaitBrokers(ctx, of.name, func(ctx context.Context, broker kmsg.Requestor) (bool, error) {
		_, own, err := readSettings(ctx, broker, of)
		return len(settingChanges(own, want)) == 0, err
	})
	if of.kind == kmsg.ConfigResourceTypeTopic {
		a.client.altered.Store(of.name, time.Now())
	}
	return err
}

// settingsDelay is how long after a change a broker may still apply a topic's old settings. Kafka shows the new settings before the
// partitions' logs use them, and no request tells when the logs have caught up.
const settingsDelay = 5 * time.Second

// mayHaveOldSettings reports whether this client has just changed the settings of a topic.
func (c *clusterClient) mayHaveOldSettings(topic string) bool {
	at, ok := c.altered.Load(topic)
	return ok && time.Since(at.(time.Time)) < min(settingsDelay, c.options.RequestTimeout/2)
}

// requestSettings sends IncrementalAlterConfigs.
func (a admin) requestSettings(ctx context.Context, of resource, want map[string]string, mode changeMode) error {
	r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: of.kind, ResourceName: of.name}
	for k, v := range want {
		change := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: k, Value: nullable(v)}
		if v == "" {
			change.Op = kmsg.IncrementalAlterConfigOpDelete
		}
		r.Configs = append(r.Configs, change)
	}

	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = append(req.Resources, r)
	req.ValidateOnly = mode == validate
	return update(ctx, a.conn, req, func(resp *kmsg.IncrementalAlterConfigsResponse) error {
		for _, r := range resp.Resources {
			return codeError(r.ErrorCode, of.name, r.ErrorMessage)
		}
		return errNoResponse
	})
}
