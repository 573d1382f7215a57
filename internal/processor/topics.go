package processor

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/stream"
)

// compactionLag is the longest that a record of the state topic waits for compaction. Without it, compaction waits until half of the
// topic is new, which can take months. Each pass rewrites the whole state, so it is not short.
const compactionLag = 6 * time.Hour

// stateTopic has settings that keep the topic within a few times the live state. Compaction leaves out the newest segment, and keeps
// each tombstone for a while. A cache that has missed a tombstone is noticed by its digest, so in an engine that time is short.
func (p *Processor) stateTopic() owntopic.Topic {
	if sabotage.On(sabotage.TombstonesPileUp) {
		return owntopic.Compacted(p.config.StateTopic(), nil)
	}
	return owntopic.Compacted(p.config.StateTopic(), map[string]string{
		"segment.bytes":             strconv.Itoa(16 << 20),
		"segment.ms":                owntopic.Millis(15 * time.Minute),
		owntopic.CompactionLag:      owntopic.Millis(compactionLag),
		owntopic.TombstoneRetention: owntopic.Millis(15 * time.Minute),
	})
}

// prepareTopics creates the topics that are missing, and the producer of Send.
func (r *run) prepareTopics(ctx context.Context) error {
	if err := r.prepareStateTopic(ctx); err != nil {
		return about("topic "+r.config.StateTopic(), err)
	}
	for _, topic := range []string{r.config.deadTopic(), r.config.lateTopic()} {
		if err := r.createIfMissing(ctx, topic, stream.TopicConfig{}); err != nil {
			return about("topic "+topic, err)
		}
	}
	for topic := range r.handlers.inputs {
		if err := r.ensureInput(ctx, topic); err != nil {
			return about("topic "+topic, err)
		}
	}
	if _, err := r.describeInputs(ctx); err != nil {
		return err
	}
	return r.openSender(ctx)
}

// ensureInput gives an input the settings of Config.Topic, and accepts the partitions that an operator has added.
func (r *run) ensureInput(ctx context.Context, topic string) error {
	config := r.config.Topic
	if infos, err := r.admin.Topics(ctx, topic); err == nil && config.Partitions > 0 { // EnsureTopic reports any error
		config.Partitions = max(config.Partitions, infos[0].Partitions)
	}
	_, err := r.admin.EnsureTopic(ctx, topic, config)
	return err
}

func (r *run) prepareStateTopic(ctx context.Context) error {
	topic := r.stateTopic()
	if err := topic.Create(ctx, r.client); err != nil {
		return err
	}
	return topic.Upgrade(ctx, r.client, r.logger)
}

// rollInterval is the time between two checkpoints of rollStateTopic. It is above the age at which Kafka ends a segment.
const rollInterval = compactionLag + time.Minute

// rollStateTopic lets an owner on Kafka commit checkpoints, even if it is idle. Kafka ends a segment only at a write, and does not
// compact it before. An engine ends it by itself. If the term ends instead, the next owner writes a checkpoint anyway.
func (t *term) rollStateTopic() {
	for chans.Sleep(t.ctx, rollInterval) {
		if isOnKafka, err := owntopic.IsOnKafka(t.ctx, t.client); !isOnKafka && err == nil {
			return
		}
		t.mu.Lock()
		t.noteWork()
		t.mu.Unlock()
	}
}

// createIfMissing creates a topic of the program unless it exists. It leaves an existing topic as it is.
func (p *Processor) createIfMissing(ctx context.Context, topic string, config stream.TopicConfig) error {
	_, err := p.admin.Topics(ctx, topic)
	if errors.Is(err, stream.ErrUnknownTopic) {
		_, err = p.admin.EnsureTopic(ctx, topic, config)
	}
	return err
}

// describeStateTopic describes the state topic, and refuses one whose settings could lose state.
func (r *run) describeStateTopic(ctx context.Context) (stream.TopicInfo, error) {
	infos, err := r.admin.Topics(ctx, r.config.StateTopic())
	if err != nil {
		return stream.TopicInfo{}, err
	}
	info := infos[0]
	switch {
	case info.Partitions != 1:
		return info, Invalid("the state topic %s has %d partitions, and must have one", info.Name, info.Partitions)
	case strings.TrimSpace(info.Config["cleanup.policy"]) != "compact", info.Config["runnel.delete.finished"] == "true":
		return info, Invalid("the state topic %s could lose state to retention; set its cleanup.policy to compact alone, "+
			"without DeleteFinished", info.Name)
	}
	return info, nil
}

func (p *Processor) statePartition() stream.TopicPartition {
	return stream.TopicPartition{Topic: p.config.StateTopic()}
}

// stateEnd returns the end offset of the state topic.
func (p *Processor) stateEnd(ctx context.Context) (int64, error) {
	ends, err := p.admin.EndOffsets(ctx, p.statePartition())
	return ends[p.statePartition()].Offset, err
}

// describeInputs returns the inputs by name, and shows them in the status.
func (r *run) describeInputs(ctx context.Context) (map[string]stream.TopicInfo, error) {
	byName := map[string]stream.TopicInfo{}
	for topic := range r.handlers.inputs {
		infos, err := r.admin.Topics(ctx, topic)
		if err != nil {
			return nil, err
		}
		byName[topic] = infos[0]
	}
	r.publish(func(s *status) { s.inputs = byName })
	return byName, nil
}

func partitionsOf(topic string, count int) []stream.TopicPartition {
	tps := make([]stream.TopicPartition, count)
	for i := range tps {
		tps[i] = stream.TopicPartition{Topic: topic, Partition: int32(i)}
	}
	return tps
}

func (r *run) openSender(ctx context.Context) error {
	if r.sender() != nil {
		return nil
	}
	config := r.config.Producer
	config.TransactionTimeout = 0
	sender, err := r.client.NewProducer(ctx, config)
	if err == nil {
		r.publish(func(s *status) { s.sender = sender })
	}
	return err
}

func (r *run) sender() stream.Producer {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.sender
}

func (r *run) closeSender() {
	if sender := r.sender(); sender != nil {
		r.publish(func(s *status) { s.sender = nil })
		closeClient(sender)
	}
}
