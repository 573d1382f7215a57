package processor

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// prepareTopics creates the topics that are missing, and the producer of Send.
func (h *host) prepareTopics(ctx context.Context, p *program) error {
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
	if _, err := h.describeInputs(ctx, p); err != nil {
		return err
	}
	return h.openSender(ctx)
}

// ensureInput gives an input the settings of Config.Topic, and accepts the partitions that an operator has added.
func (h *host) ensureInput(ctx context.Context, topic string) error {
	config := h.config.Topic
	if infos, err := h.admin.Topics(ctx, topic); err == nil && config.Partitions > 0 { // EnsureTopic reports any error
		config.Partitions = max(config.Partitions, infos[0].Partitions)
	}
	_, err := h.admin.EnsureTopic(ctx, topic, config)
	return err
}

func (h *host) prepareStateTopic(ctx context.Context) error {
	topic := h.source.Topic()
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
		byName[topic] = infos[0]
	}
	h.board.publish(func(s *status) { s.inputs = byName })
	return byName, nil
}

func (h *host) openSender(ctx context.Context) error {
	if h.sender() != nil {
		return nil
	}
	config := h.config.Producer
	config.TransactionTimeout = 0
	sender, err := h.client.NewProducer(ctx, config)
	if err == nil {
		h.board.publish(func(s *status) { s.sender = sender })
	}
	return err
}

func (h *host) sender() stream.Producer { return h.board.read().sender }

func (h *host) closeSender() {
	if sender := h.sender(); sender != nil {
		h.board.publish(func(s *status) { s.sender = nil })
		poll.Close(sender)
	}
}
