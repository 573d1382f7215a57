package cluster

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Kafka syncs nothing, so an acknowledged record outlives a broker only if a second one has it. Its stock defaults for both are 1.
const (
	safeReplicas  = 3
	safeInSync    = 2
	inSyncSetting = "min.insync.replicas"
)

// newTopic is what a request asks for.
type newTopic struct {
	name       string
	partitions int
	replicas   int // -1: the cluster's default
	settings   map[string]string
}

func (t newTopic) withReplicas(replicas int) newTopic {
	t.replicas = replicas
	return t
}

func (t newTopic) withSafeInSync() newTopic {
	t.settings = maps.Clone(t.settings)
	t.settings[inSyncSetting] = strconv.Itoa(safeInSync)
	return t
}

// liveBrokers returns the brokers that are up.
func (a admin) liveBrokers(ctx context.Context) (brokers []kmsg.MetadataResponseBroker, err error) {
	req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}
	err = query(ctx, a.conn, req, func(resp *kmsg.MetadataResponse) error {
		brokers = resp.Brokers
		return nil
	})
	return brokers, err
}

// createReplicated creates a topic with safeReplicas and safeInSync, where the cluster's defaults are lower and the program has not
// chosen.
//
// A broker that is shutting down is still listed, but takes no replicas. Fewer replicas would stay for good, so if enough brokers are
// listed, a refusal of the number of replicas is retried for Options.RequestTimeout.
func (a admin) createReplicated(ctx context.Context, name string, c stream.TopicConfig, brokers []kmsg.MetadataResponseBroker) error {
	hasEnoughBrokers := len(brokers) >= max(safeReplicas, a.client.options.ReplicationFactor)
	deadline := time.Now().Add(a.conn.timeout)
	for failures := 0; ; failures++ {
		err := a.tryReplicated(ctx, name, c, brokers)
		if !hasEnoughBrokers || !isAny(err, kerr.InvalidReplicationFactor) {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%w: the cluster lists %d brokers, but has refused the topic's replicas for %v; try again when all "+
				"brokers are up, or set Options.ReplicationFactor: %v", kafka.ErrTimeout, len(brokers), a.conn.timeout, err)
		}
		if !chans.Sleep(ctx, backoff(failures)) {
			return kafka.ContextError(ctx)
		}
	}
}

// tryReplicated is one attempt of createReplicated. It asks for three replicas even if only two brokers are up, since Kafka also places
// replicas on a broker that is down.
func (a admin) tryReplicated(ctx context.Context, name string, c stream.TopicConfig, brokers []kmsg.MetadataResponseBroker) error {
	t, preview, err := a.negotiateTopic(ctx, name, c, validate)
	if err != nil {
		return err
	}
	replicas, inSync := a.defaultReplication(ctx, preview, brokers)
	if t.replicas > 0 {
		replicas = t.replicas
	}
	isInSyncChosen := t.settings[inSyncSetting] != "" || a.client.options.leftToCluster[inSyncSetting]
	raisesInSync := inSync == 1 && !isInSyncChosen

	var safer []newTopic // the safest first
	if t.replicas < 0 && replicas > 0 && replicas < safeReplicas {
		if raisesInSync {
			safer = append(safer, t.withReplicas(safeReplicas).withSafeInSync())
		}
		safer = append(safer, t.withReplicas(safeReplicas))
	} else if replicas >= safeReplicas && raisesInSync {
		safer = append(safer, t.withSafeInSync())
	}

	var refusal error
	for _, next := range append(safer, t) {
		_, err = a.requestTopic(ctx, next, apply)
		lacksBrokers := len(brokers) < safeReplicas && isAny(err, kerr.InvalidReplicationFactor)
		if !isRefusedSetting(err) && !lacksBrokers {
			break
		}
		refusal = err
	}
	logger := a.client.options.Logger
	switch {
	case err != nil:
	case refusal != nil && len(brokers) >= safeReplicas:
		logger.Warn("the cluster refuses 3 replicas with a min.insync.replicas of 2, so the topic can lose records with a broker",
			"topic", name, "error", refusal)
	case replicas == 0 && a.hasOneCopy(ctx, name):
		logger.Warn("the topic has the cluster's default of one replica, so it can lose records with a broker; set ReplicationFactor, "+
			"or allow DescribeConfigs on new topics", "topic", name)
	}
	return err
}

// hasOneCopy reports whether a new topic is known to be on only one broker.
func (a admin) hasOneCopy(ctx context.Context, topic string) bool {
	if a.awaitPartitions(ctx, topic, 1) != nil {
		return false
	}
	n, _ := a.InSyncReplicas(ctx, topic) // 0 without the right Describe
	return n == 1
}

// defaultReplication returns the replicas and the min.insync.replicas that the cluster would give a topic, or 0 for what it hides. It
// hides both from a client without DescribeConfigs on the topic. A cluster of three brokers then counts as a stock one. A larger one may
// span data centers, and depend on higher defaults.
func (a admin) defaultReplication(
	ctx context.Context, preview kmsg.CreateTopicsResponseTopic, brokers []kmsg.MetadataResponseBroker,
) (replicas, inSync int) {
	if len(brokers) <= safeReplicas {
		replicas, inSync = 1, 1
	}
	if preview.ReplicationFactor > 0 {
		replicas = int(preview.ReplicationFactor)
	}
	var text string
	for _, c := range preview.Configs {
		if c.Name == inSyncSetting {
			text = orEmpty(c.Value)
		}
	}
	// The preview is the controller's, which does not know the brokers' own files. Reading those takes a right on the cluster.
	if ofBroker, _, err := readSettings(ctx, a.conn, brokerResource(brokers[0].NodeID)); err == nil && ofBroker[inSyncSetting] != "" {
		text = ofBroker[inSyncSetting]
	}
	if n, err := strconv.Atoi(text); err == nil {
		inSync = n
	}
	return replicas, inSync
}
