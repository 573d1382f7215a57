package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// prepareTopics creates the topics that are missing, and the producer of Send.
func (h *host) prepareTopics(ctx context.Context, p *program) error {
	if err := h.checkShards(ctx, p); err != nil {
		return err
	}
	if err := h.prepareStateTopic(ctx); err != nil {
		return fault.About("topic "+h.config.StateTopic(), err)
	}
	for _, topic := range []string{h.config.deadTopic(), h.config.lateTopic()} {
		if err := h.createIfMissing(ctx, topic, stream.TopicConfig{}); err != nil {
			return fault.About("topic "+topic, err)
		}
	}
	for topic := range p.inputs {
		if err := h.ensureInput(ctx, topic); err != nil {
			return fault.About("topic "+topic, err)
		}
	}
	if len(p.inputs) == 0 && h.family != nil { // the group hands each shard over as a partition
		if err := h.ensureAtLeast(ctx, h.config.lateTopic(), stream.TopicConfig{Partitions: h.shardCount()}); err != nil {
			return fault.About("topic "+h.config.lateTopic(), err)
		}
	}
	if _, err := h.describeInputs(ctx, p); err != nil {
		return err
	}
	return h.openSender(ctx, p)
}

func (h *host) shardCount() int {
	if h.family == nil {
		return 1
	}
	return len(h.family.shards)
}

func (h *host) firstShard() *follower.Source {
	return h.source.OfShard(form.Shard{Count: h.shardCount()})
}

// checkShards refuses a wrong number of shards before any topic gets partitions, which cannot be taken away again.
func (h *host) checkShards(ctx context.Context, p *program) error {
	info, err := h.source.Describe(ctx) // prepareStateTopic reports any error
	if err == nil && info.Partitions != h.shardCount() {
		return h.firstShard().CheckWritable(ctx)
	}
	if h.family == nil {
		return nil
	}
	if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	for topic := range p.inputs {
		infos, err := h.admin.Topics(ctx, topic)
		if errors.Is(err, stream.ErrUnknownTopic) {
			continue
		}
		if err != nil {
			return err
		}
		err = h.source.CheckInput(topic, max(infos[0].Partitions, h.config.Topic.Partitions), h.shardCount())
		if err != nil && info.Partitions == 0 {
			return fmt.Errorf("%w; its records stay where they are, so if it has any, read them with one shard first, and split that state", err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ensureInput gives an input the settings of Config.Topic.
func (h *host) ensureInput(ctx context.Context, topic string) error {
	config := h.config.Topic
	if h.family != nil {
		config.Partitions = cmp.Or(config.Partitions, h.shardCount())
	}
	return h.ensureAtLeast(ctx, topic, config)
}

// ensureAtLeast is Admin.EnsureTopic, but accepts the partitions that an operator has added.
func (h *host) ensureAtLeast(ctx context.Context, topic string, config stream.TopicConfig) error {
	if infos, err := h.admin.Topics(ctx, topic); err == nil && config.Partitions > 0 { // EnsureTopic reports any error
		config.Partitions = max(config.Partitions, infos[0].Partitions)
	}
	_, err := h.admin.EnsureTopic(ctx, topic, config)
	return err
}

func (h *host) prepareStateTopic(ctx context.Context) error {
	topic := h.firstShard().Topic()
	if err := topic.Create(ctx, h.client); err != nil {
		return err
	}
	return topic.Upgrade(ctx, h.client, h.logger)
}

// createIfMissing creates a topic of the program unless it exists. It leaves an existing topic as it is.
func (h *host) createIfMissing(ctx context.Context, topic string, config stream.TopicConfig) error {
	_, err := h.admin.Topics(ctx, topic)
	if errors.Is(err, stream.ErrUnknownTopic) {
		_, err = h.admin.EnsureTopic(ctx, topic, config)
	}
	return err
}

// describeInputs returns the inputs by name, and shows them in the status.
func (h *host) describeInputs(ctx context.Context, p *program) (map[string]stream.TopicInfo, error) {
	byName := map[string]stream.TopicInfo{}
	for topic := range p.inputs {
		infos, err := h.admin.Topics(ctx, topic)
		if err != nil {
			return nil, err
		}
		if err := h.source.CheckInput(topic, infos[0].Partitions, h.shardCount()); err != nil {
			return nil, err
		}
		byName[topic] = infos[0]
	}
	h.whole.monitor.SetInputs(byName)
	return byName, nil
}

func (h *host) openSender(ctx context.Context, p *program) error {
	if h.sender() != nil {
		return nil
	}
	config := h.config.Producer
	config.TransactionTimeout = 0
	config.Partitioner = h.partitioner(p, true)
	sender, err := h.client.NewProducer(ctx, config)
	if err == nil {
		h.monitor.SetSender(sender)
	}
	return err
}

func (h *host) sender() stream.Producer { return h.monitor.Read().Sender }

func (h *host) closeSender() {
	if sender := h.sender(); sender != nil {
		h.monitor.SetSender(nil)
		poll.Close(sender)
	}
}
