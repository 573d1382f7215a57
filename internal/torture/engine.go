package torture

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/stream"
)

// engine is the broker of one run.
type engine struct {
	*stream.Engine
	broker *broker.Broker
	config *Config
	*input
}

// openEngine returns a new engine that holds the input, unless that is for a first start.
func openEngine(ctx context.Context, config *Config, input *input) (*engine, error) {
	// The engine would warn of the faults that the run itself causes.
	options := stream.Options{AutoCreate: &stream.TopicConfig{Partitions: config.Partitions}, Logger: slog.New(slog.DiscardHandler)}
	opened, err := stream.OpenMemory(&options)
	if err != nil {
		return nil, fmt.Errorf("open an engine in memory: %w", err)
	}
	e := &engine{Engine: opened, broker: internals.Broker(opened), config: config, input: input}
	e.broker.Injection.Witness = new(witness.Witness)
	e.broker.Injection.VirtualTime.Store(config.IsVirtual)
	if err := e.fill(ctx); err != nil {
		return nil, errors.Join(err, e.Close())
	}
	return e, nil
}

// fill creates the topics, and writes the input if it is due.
func (e *engine) fill(ctx context.Context) error {
	admin := e.Admin()
	for _, topic := range e.config.topics() {
		if err := admin.CreateTopic(ctx, topic, stream.TopicConfig{Partitions: e.config.Partitions}); err != nil {
			return fmt.Errorf("create the topic %q: %w", topic, err)
		}
	}
	if e.isFirstStart {
		return nil
	}
	return e.writeInput(ctx)
}

// readCommitted returns the offsets of a group in the input, or none for the group "".
func (e *engine) readCommitted(group string) (map[stream.TopicPartition]int64, error) {
	committed := map[stream.TopicPartition]int64{}
	if group == "" {
		return committed, nil
	}
	for tp := range e.inputEnds {
		p, err := e.broker.Catalog.Partition(tp)
		if err != nil {
			return nil, err
		}
		o, ok, err := e.broker.Offsets.CommittedOffset(group, p)
		if err != nil {
			return nil, err
		}
		if ok {
			committed[tp] = o.Offset
		}
	}
	return committed, nil
}

// readOutput returns the committed records of the output topics, by topic, partition and offset.
func (e *engine) readOutput(ctx context.Context) (records []stream.Record, err error) {
	if len(e.config.Outputs) == 0 {
		return nil, nil
	}
	// The offsets of a transaction show before its records do.
	if err := e.broker.Injection.AwaitCommits(ctx); err != nil {
		return nil, err
	}
	topics, err := e.Admin().Topics(ctx, e.config.Outputs...)
	if err != nil {
		return nil, err
	}
	reader, err := e.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, MaxWait: -1})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, reader.Close(context.WithoutCancel(ctx))) }()

	for _, topic := range topics {
		for partition := range int32(topic.Partitions) {
			tp := stream.TopicPartition{Topic: topic.Name, Partition: partition}
			if err := reader.Assign(tp); err != nil {
				return nil, err
			}
			lags, err := reader.Lag(ctx)
			for left := lags[tp].Records; left > 0 && err == nil; {
				var polled []stream.Record
				polled, err = reader.Poll(ctx, int(left))
				records, left = append(records, polled...), left-int64(len(polled))
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return records, nil
}
