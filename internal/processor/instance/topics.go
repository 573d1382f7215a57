package instance

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// PrepareTopics creates the topics that are missing, and the producer of Send.
func (h *Host) PrepareTopics(ctx context.Context, p *status.Program) error {
	if err := h.checkShards(ctx, p); err != nil {
		return err
	}
	if err := h.prepareStateTopic(ctx); err != nil {
		return fault.About("topic "+h.Config.StateTopic(), err)
	}
	for _, topic := range []string{h.Config.DeadTopic(), h.Config.LateTopic()} {
		if err := h.CreateIfMissing(ctx, topic, stream.TopicConfig{}); err != nil {
			return fault.About("topic "+topic, err)
		}
	}
	for _, topic := range p.Inputs {
		if err := h.ensureInput(ctx, topic); err != nil {
			return fault.About("topic "+topic, err)
		}
	}
	if len(p.Inputs) == 0 && h.hasShards() { // the group hands each shard over as a partition
		if err := h.ensureAtLeast(ctx, h.Config.LateTopic(), stream.TopicConfig{Partitions: h.shards}); err != nil {
			return fault.About("topic "+h.Config.LateTopic(), err)
		}
	}
	if _, err := h.DescribeInputs(ctx, p); err != nil {
		return err
	}
	return h.openSender(ctx, p)
}

func (h *Host) firstShard() *follower.Source {
	return h.Source.OfShard(form.Shard{Count: h.shards})
}

// checkShards refuses a wrong number of shards before any topic gets partitions, which cannot be taken away again.
func (h *Host) checkShards(ctx context.Context, p *status.Program) error {
	info, err := h.Source.Describe(ctx) // prepareStateTopic reports any error
	if err == nil && info.Partitions != h.shards {
		return h.firstShard().CheckWritable(ctx)
	}
	if !h.hasShards() {
		return nil
	}
	if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	for _, topic := range p.Inputs {
		infos, err := h.Admin.Topics(ctx, topic)
		if errors.Is(err, stream.ErrUnknownTopic) {
			continue
		}
		if err != nil {
			return err
		}
		err = h.Source.CheckInput(topic, max(infos[0].Partitions, h.Config.Topic.Partitions), h.shards)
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
func (h *Host) ensureInput(ctx context.Context, topic string) error {
	config := h.Config.Topic
	if h.hasShards() {
		config.Partitions = cmp.Or(config.Partitions, h.shards)
	}
	return h.ensureAtLeast(ctx, topic, config)
}

// ensureAtLeast is Admin.EnsureTopic, but accepts the partitions that an operator has added.
func (h *Host) ensureAtLeast(ctx context.Context, topic string, config stream.TopicConfig) error {
	if infos, err := h.Admin.Topics(ctx, topic); err == nil && config.Partitions > 0 { // EnsureTopic reports any error
		config.Partitions = max(config.Partitions, infos[0].Partitions)
	}
	_, err := h.Admin.EnsureTopic(ctx, topic, config)
	return err
}

func (h *Host) prepareStateTopic(ctx context.Context) error {
	topic := h.firstShard().Topic()
	if err := topic.Create(ctx, h.Client); err != nil {
		return err
	}
	return topic.Upgrade(ctx, h.Client, h.Logger)
}

// CreateIfMissing creates a topic of the program unless it exists. It leaves an existing topic as it is.
func (h *Host) CreateIfMissing(ctx context.Context, topic string, config stream.TopicConfig) error {
	_, err := h.Admin.Topics(ctx, topic)
	if errors.Is(err, stream.ErrUnknownTopic) {
		_, err = h.Admin.EnsureTopic(ctx, topic, config)
	}
	return err
}

// DescribeInputs returns the inputs by name, and shows them in the status.
func (h *Host) DescribeInputs(ctx context.Context, p *status.Program) (map[string]stream.TopicInfo, error) {
	byName := map[string]stream.TopicInfo{}
	for _, topic := range p.Inputs {
		infos, err := h.Admin.Topics(ctx, topic)
		if err != nil {
			return nil, err
		}
		if err := h.Source.CheckInput(topic, infos[0].Partitions, h.shards); err != nil {
			return nil, err
		}
		byName[topic] = infos[0]
	}
	h.Shared.Monitor.SetInputs(byName)
	return byName, nil
}
