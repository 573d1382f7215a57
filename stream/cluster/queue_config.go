package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// minLease is Kafka's default for group.share.min.record.lock.duration.ms.
const minLease = 15 * time.Second

// Settings of a share group.
const (
	attemptsSetting   = "share.delivery.count.limit"
	leaseSetting      = "share.record.lock.duration.ms"
	windowSetting     = "share.partition.max.record.locks"
	deadLetterSetting = "errors.deadletterqueue.topic.name"
)

// shareSettings belong to a queue's name. A value that the broker does not show is zero.
type shareSettings struct {
	maxAttempts int
	lease       time.Duration
	window      int64 // how many offsets a partition delivers, from its first unfinished record
	deadLetter  string
}

func groupResource(name string) resource { return resource{kmsg.ConfigResourceTypeGroupConfig, name} }

// parseShareSettings reads a group's settings. Those that are missing or malformed are zero.
func parseShareSettings(all map[string]string) shareSettings {
	attempts, _ := strconv.Atoi(all[attemptsSetting])
	lease, _ := time.ParseDuration(all[leaseSetting] + "ms")
	window, _ := strconv.ParseInt(all[windowSetting], 10, 32)
	return shareSettings{attempts, lease, window, all[deadLetterSetting]}
}

// heldBack describes the records that the broker withholds because they are more than window offsets past an unfinished record. It
// returns "" if there are none.
func (s shareSettings) heldBack(unfinished, end int64) string {
	if s.window <= 0 || end-unfinished <= s.window {
		return ""
	}
	return fmt.Sprintf("offsets from %d wait until offset %d is finished (%s is %d)",
		unfinished+s.window, unfinished, windowSetting, s.window)
}

// queueDefaults validates c against the limits of a share group, and fills in the defaults.
func queueDefaults(c stream.QueueConfig) (stream.QueueConfig, error) {
	errs := []error{c.Validate(), checkShareable(&c)}
	c.Topics = slices.Compact(slices.Sorted(slices.Values(c.Topics)))
	c.Interceptors = slices.Clone(c.Interceptors)
	client.QueueFields{
		Workers: &c.Workers, MaxAttempts: &c.MaxAttempts,
		Lease: &c.Lease, MaxRunTime: &c.MaxRunTime, DrainTimeout: &c.DrainTimeout,
	}.SetDefaults()

	// These are the ranges that a broker allows a group by default.
	if c.MaxAttempts < 2 || c.MaxAttempts > 10 {
		errs = append(errs, fmt.Errorf("%w: in a share group, MaxAttempts is from 2 to 10", kafka.ErrInvalidConfig))
	}
	if c.Lease < minLease || c.Lease > time.Minute {
		errs = append(errs, fmt.Errorf("%w: in a share group, Lease is from 15 s to 60 s", kafka.ErrInvalidConfig))
	}
	return c, errors.Join(errs...)
}

// checkShareable refuses the settings that neither a share group nor its client can keep.
func checkShareable(c *stream.QueueConfig) error {
	var errs []error
	refuseIf := func(isSet bool, field, why string) {
		if isSet {
			errs = append(errs, fmt.Errorf("%w: %s is set, and share groups %s; %s", kafka.ErrUnsupported, field, why, kafka.NeedsKeeper))
		}
	}
	for _, s := range meta.QueueSettings {
		refuseIf(s.NotOnCluster != "" && s.Number(c) > 0, s.Name, s.NotOnCluster)
	}
	refuseIf(c.Prioritize, "Prioritize", "let the brokers choose among the topics")
	return errors.Join(errs...)
}

// startAtGroup creates a queue at the committed offsets of its FromGroup, if that has any in its topics.
func (a admin) startAtGroup(ctx context.Context, cfg stream.QueueConfig) error {
	from, err := a.describe(ctx, cfg.FromGroup)
	switch {
	case errors.Is(err, kafka.ErrUnknownGroup):
		return nil
	case err != nil:
		return err
	case from.Queue != nil:
		return kafka.NotAGroup(cfg.FromGroup)
	}
	offsets, err := a.conn.committed(ctx, cfg.FromGroup, nil, true)
	if err != nil {
		return err
	}
	stillReads := len(from.Members) > 0
	for _, o := range offsets {
		stillReads = stillReads || o.Offset == unstable
	}
	if stillReads {
		return fmt.Errorf("%w: %q still has consumers or an open transaction, so a queue cannot start at its offsets",
			kafka.ErrGroupNotEmpty, cfg.FromGroup)
	}

	maps.DeleteFunc(offsets, func(tp stream.TopicPartition, _ stream.OffsetMetadata) bool {
		return !slices.Contains(cfg.Topics, tp.Topic)
	})
	if len(offsets) == 0 {
		return nil
	}
	err = a.conn.setQueueStart(ctx, cfg.Group, offsets)
	if errors.Is(err, kafka.ErrGroupNotEmpty) { // another process has just created the queue
		return nil
	}
	return err
}

// configureShareGroup stores a queue's settings. With Kafka's defaults it would skip existing records, and deliver
// aborted ones.
func (a admin) configureShareGroup(ctx context.Context, cfg stream.QueueConfig) (s shareSettings, err error) {
	if err := a.checkShareSupport(ctx, cfg); err != nil {
		return s, err
	}
	g, err := a.describe(ctx, cfg.Group)
	switch {
	case errors.Is(err, kafka.ErrUnknownGroup) && cfg.FromGroup != "":
		if err := a.startAtGroup(ctx, cfg); err != nil {
			return s, fmt.Errorf("FromGroup: %w", err)
		}
	case errors.Is(err, kafka.ErrUnknownGroup):
	case err != nil:
		return s, err
	case g.isElection:
		return s, errFullQueue(cfg.Group)
	case g.Queue == nil && cfg.FromGroup == cfg.Group:
		return s, fmt.Errorf("%w: FromGroup is the queue's own name, and a cluster cannot turn a consumer group into "+
			"a queue; give the queue another name", kafka.ErrUnsupported)
	case g.Queue == nil:
		return s, kafka.NotAQueue(cfg.Group)
	case slices.Contains(g.topics, cfg.DeadLetter):
		return s, fmt.Errorf("%w: the queue reads its DeadLetter %q", kafka.ErrInvalidConfig, cfg.DeadLetter)
	}

	want := map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
		attemptsSetting: strconv.Itoa(cfg.MaxAttempts), leaseSetting: strconv.Itoa(int(millis(cfg.Lease))),
	}
	all, own, err := a.conn.settings(ctx, groupResource(cfg.Group))
	if err == nil && cfg.DeadLetter != "" {
		want["errors.deadletterqueue.copy.record.enable"] = "true"
		err = a.checkDeadLetter(ctx, cfg.DeadLetter)
	}
	if err != nil {
		return s, err
	}

	// Older brokers do not know these two.
	if own[deadLetterSetting] != cfg.DeadLetter {
		want[deadLetterSetting] = cfg.DeadLetter
	}
	if renew := "share.renew.acknowledge.enable"; all[renew] == "false" {
		want[renew] = "true"
	}

	// Changing settings needs a separate right, so the request is skipped if they are already in place.
	if len(settingChanges(own, want)) > 0 {
		err = a.alterSettings(ctx, groupResource(cfg.Group), want)
	}
	before := parseShareSettings(all)
	maps.Copy(all, want)
	s = parseShareSettings(all)
	if err == nil && g.Queue != nil && g.Queue.Open > 0 {
		a.warnOfChanges(cfg.Group, before, s)
	}
	return s, err
}

// warnOfChanges logs the settings that a new member has changed for the others.
func (a admin) warnOfChanges(queue string, from, to shareSettings) {
	changes := client.AppendChange(nil, "MaxAttempts", from.maxAttempts, to.maxAttempts)
	changes = client.AppendChange(changes, "Lease", from.lease, to.lease)
	changes = client.AppendChange(changes, "DeadLetter", from.deadLetter, to.deadLetter)
	if len(changes) > 0 {
		a.client.options.Logger.Warn(client.WarnChangedSettings, "queue", kafka.Printable(queue),
			"changes", strings.Join(changes, ", "))
	}
}

// checkShareSupport refuses a cluster whose share groups lack a feature that the queue needs. Without renewals
// (KIP-1222), neither a delay nor a long handler could keep its record.
func (a admin) checkShareSupport(ctx context.Context, cfg stream.QueueConfig) error {
	req := &kmsg.ApiVersionsRequest{ClientSoftwareName: "runnel", ClientSoftwareVersion: "1"}
	return query(ctx, a.conn, req, func(resp *kmsg.ApiVersionsResponse) error {
		renews := slices.ContainsFunc(resp.ApiKeys, func(api kmsg.ApiVersionsResponseApiKey) bool {
			return api.ApiKey == int16(kmsg.ShareAcknowledge) && api.MaxVersion >= 2
		})
		copies := slices.ContainsFunc(resp.FinalizedFeatures, func(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
			return f.Name == "share.version" && f.MaxVersionLevel >= 2
		})
		switch {
		case !renews:
			return fmt.Errorf("%w: queues need a broker whose share groups can renew leases", kafka.ErrUnsupported)
		case cfg.DeadLetter != "" && !copies:
			return fmt.Errorf("%w: DeadLetter needs a cluster with the feature share.version=2", kafka.ErrUnsupported)
		}
		return nil
	})
}

// checkDeadLetter refuses a topic to which Kafka would silently not copy dead records.
func (a admin) checkDeadLetter(ctx context.Context, topic string) error {
	const enable, prefix = "errors.deadletterqueue.group.enable", "errors.deadletterqueue.topic.name.prefix"
	m, err := a.conn.lookup(ctx, partition(topic, 0))
	if err != nil {
		return fmt.Errorf("dead-letter topic: %w", err)
	}
	leader := m.leader(partition(topic, 0))
	if leader < 0 {
		return errNoLeader(partition(topic, 0))
	}

	broker, _, err := a.conn.settings(ctx, resource{kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(leader))})
	if errors.Is(err, ErrAccessDenied) {
		broker = map[string]string{prefix: "dlq."}
	} else if err != nil {
		return err
	}

	all, _, err := a.conn.settings(ctx, topicResource(topic))
	if err == nil && (all[enable] != "true" || !strings.HasPrefix(topic, broker[prefix])) {
		return fmt.Errorf("%w: the DeadLetter topic needs a name that begins with %q, and the setting %s=true",
			kafka.ErrInvalidConfig, broker[prefix], enable)
	}
	return err
}
