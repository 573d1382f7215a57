package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// queueDefaults validates c against the limits of a share group, and fills in the defaults.
func queueDefaults(c stream.QueueConfig) (stream.QueueConfig, error) {
	errs := []error{c.Validate()}
	c.Topics, c.Interceptors = slices.Compact(slices.Sorted(slices.Values(c.Topics))), slices.Clone(c.Interceptors)
	c.Workers, c.MaxRunTime = max(c.Workers, 1), cmp.Or(c.MaxRunTime, time.Hour)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, 30*time.Second)
	if c.MaxAttempts = cmp.Or(c.MaxAttempts, 10); c.MaxAttempts < 2 || c.MaxAttempts > 10 {
		errs = append(errs, fmt.Errorf("%w: on a cluster, MaxAttempts is from 2 to 10", kafka.ErrInvalidConfig))
	}
	if c.Lease = cmp.Or(c.Lease, 30*time.Second); c.Lease < 15*time.Second || c.Lease > time.Minute {
		errs = append(errs, fmt.Errorf("%w: on a cluster, Lease is from 15 s to 60 s", kafka.ErrInvalidConfig))
	}
	return c, errors.Join(errs...)
}

// backoff calls QueueConfig.Backoff. If that is nil or panics, the default applies.
func (q *queue) backoff(attempt int) time.Duration {
	d := time.Second
	for range attempt - 1 {
		d = min(3*d, time.Hour)
	}
	if d = d*4/5 + rand.N(d*2/5); q.cfg.Backoff != nil {
		q.c.callRecovering(func() { d = q.cfg.Backoff(attempt) })
	}
	return d
}

// configureShareGroup stores a queue's settings. With Kafka's defaults it would skip existing records, and deliver
// aborted ones.
func (a admin) configureShareGroup(ctx context.Context, cfg stream.QueueConfig) error {
	if err := a.checkShareGroup(ctx, cfg.Group); err != nil {
		return err
	}
	const deadLetter = "errors.deadletterqueue.topic.name"
	want := map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
		"share.delivery.count.limit":    strconv.Itoa(cfg.MaxAttempts),
		"share.record.lock.duration.ms": strconv.Itoa(int(millis(cfg.Lease))),
	}
	r := resource{kmsg.ConfigResourceTypeGroupConfig, cfg.Group}
	_, own, err := a.c.conn.settings(ctx, r)
	if err == nil && cfg.DeadLetter != "" {
		want["errors.deadletterqueue.copy.record.enable"] = "true"
		err = a.checkDeadLetter(ctx, cfg.DeadLetter)
	}
	if own[deadLetter] != cfg.DeadLetter {
		want[deadLetter] = cfg.DeadLetter
	}
	if err != nil || len(settingChanges(own, want)) == 0 {
		return err
	}
	return a.alterSettings(ctx, r, want)
}

func (a admin) checkShareGroup(ctx context.Context, name string) error {
	req := &kmsg.ApiVersionsRequest{ClientSoftwareName: "runnel", ClientSoftwareVersion: "1"}
	err := query(ctx, a.c.conn, req, func(resp *kmsg.ApiVersionsResponse) error {
		for _, api := range resp.ApiKeys {
			if api.ApiKey == int16(kmsg.ShareAcknowledge) && api.MaxVersion >= 2 {
				return nil
			}
		}
		return fmt.Errorf("%w: queues need a broker whose share groups can renew leases", kafka.ErrUnsupported)
	})
	if err != nil {
		return err
	}
	types, err := a.groupTypes(ctx)
	if kind, exists := types[name]; exists && kind != shareGroup {
		return fmt.Errorf("%w: %s is a consumer group", kafka.ErrInconsistentProtocol, kafka.Printable(name))
	}
	return err
}

// checkDeadLetter refuses a topic to which Kafka would silently not copy dead records.
func (a admin) checkDeadLetter(ctx context.Context, topic string) error {
	const enable, prefix = "errors.deadletterqueue.group.enable", "errors.deadletterqueue.topic.name.prefix"
	m, err := a.c.conn.lookup(ctx, partition(topic, 0))
	if err != nil {
		return fmt.Errorf("dead-letter topic: %w", err)
	}
	leader := m.leader(partition(topic, 0))
	if leader < 0 {
		return errNoLeader(partition(topic, 0))
	}
	broker, _, err := a.c.conn.settings(ctx, resource{kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(leader))})
	if errors.Is(err, ErrAccessDenied) {
		broker = map[string]string{prefix: "dlq."}
	} else if err != nil {
		return err
	}
	all, _, err := a.c.conn.settings(ctx, topicResource(topic))
	if err == nil && (all[enable] != "true" || !strings.HasPrefix(topic, broker[prefix])) {
		return fmt.Errorf("%w: the DeadLetter topic needs a name that begins with %q, and the setting %s=true",
			kafka.ErrInvalidConfig, broker[prefix], enable)
	}
	return err
}
