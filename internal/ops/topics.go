package ops

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/stream"
)

// The operations on topics.
var (
	ListTopics     = define("topics.list", ReadLogs, listTopics)
	DescribeTopics = define("topics.describe", ReadLogs, describeTopics)
	CreateTopic    = define("topics.create", Create, createTopic)
	AlterTopic     = define("topics.alter", Write, alterTopic)
	DeleteTopic    = define("topics.delete", Write, deleteTopic)
)

// TopicsRequest selects topics; without names, all.
type TopicsRequest struct {
	Topics []string `json:"topics,omitzero"`
}

// Topic describes a topic without opening its logs.
type Topic struct {
	Topic      string            `json:"topic"`
	Partitions int               `json:"partitions"`
	Config     map[string]string `json:"config"` // settings that differ from the defaults; nil: unknown
}

func listTopics(ctx context.Context, e *stream.Engine, req TopicsRequest, out Out[Topic]) error {
	topics, err := e.Admin().Topics(ctx, req.Topics...)
	for _, t := range topics {
		if e.Broker().LockedByOther() {
			t.Config = nil
		} else if t.Config == nil {
			t.Config = map[string]string{}
		}
		if err := out.Send(Topic{t.Name, t.Partitions, t.Config}); err != nil {
			return err
		}
	}
	return err
}

// Partition describes a log. Its figures are nil if they cannot be read.
type Partition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Start     *int64 `json:"start_offset"`
	End       *int64 `json:"end_offset"`
	Bytes     *int64 `json:"bytes"`
	State     string `json:"state"`
	Error     string `json:"error,omitzero"`
}

func describeTopics(ctx context.Context, e *stream.Engine, req TopicsRequest, out Out[Partition]) error {
	ps, err := partitionsOf(ctx, e, req.Topics...)
	if err != nil {
		return err
	}
	var failed failures
	for i, p := range ps {
		if err := ctx.Err(); err != nil {
			return err
		}
		out.Progress(Progress{What: "partitions", Done: int64(i), Total: int64(len(ps))})
		d, err := describePartition(p)
		if p.Topic().Deleted() {
			continue
		}
		failed.add(err)
		if err := out.Send(d); err != nil {
			return err
		}
	}
	return failed.err()
}

func describePartition(p *broker.Partition) (Partition, error) {
	d := Partition{Topic: p.Topic().Name(), Partition: p.TopicPartition().Partition}
	l, err := p.Log()
	if err == nil {
		start, end, _ := l.Bounds()
		d.Start, d.End, d.Bytes = &start, &end, new(l.BatchBytes())
	}
	state, why := p.Health()
	if d.State = state.String(); why != nil {
		err = why
	}
	if err != nil {
		d.Error = err.Error()
	}
	return d, err
}

// partitionsOf returns the partitions of the named topics; without names, of all.
func partitionsOf(ctx context.Context, e *stream.Engine, names ...string) (ps []*broker.Partition, err error) {
	topics, err := e.Admin().Topics(ctx, names...)
	for _, info := range topics {
		if t, err := e.Broker().Topic(info.Name); err == nil { // or it has just been deleted
			ps = append(ps, t.Partitions()...)
		}
	}
	return ps, err
}

// TopicChange asks to create, alter or delete a topic.
type TopicChange struct {
	Topic        string            `json:"topic"`
	Partitions   int               `json:"partitions,omitzero"`
	Config       map[string]string `json:"config,omitzero"`
	DeleteConfig []string          `json:"delete_config,omitzero"`
}

// TopicChanged is the result of a TopicChange.
type TopicChanged struct {
	Topic  string `json:"topic"`
	Action string `json:"action"` // created, altered or deleted
}

func createTopic(ctx context.Context, e *stream.Engine, req TopicChange, out Out[TopicChanged]) error {
	err := e.Admin().CreateTopic(ctx, req.Topic, stream.TopicConfig{Partitions: req.Partitions, Config: req.Config})
	if err != nil {
		return err
	}
	return out.Send(TopicChanged{req.Topic, "created"})
}

func alterTopic(ctx context.Context, e *stream.Engine, req TopicChange, out Out[TopicChanged]) error {
	t, err := e.Broker().Topic(req.Topic)
	if err != nil {
		return err
	}
	has := len(t.Partitions())
	if req.Partitions != 0 && (req.Partitions < has || req.Partitions > broker.MaxPartitions) {
		return fmt.Errorf("%w: %s has %d, and can only grow, up to %d",
			stream.ErrInvalidPartitions, req.Topic, has, broker.MaxPartitions)
	}
	for _, name := range req.DeleteConfig {
		if _, ok := t.Config()[name]; !ok {
			return fmt.Errorf("%w: %q is not set for %s; 'runnel topics' shows what is",
				stream.ErrInvalidConfig, name, req.Topic)
		}
	}
	if len(req.Config)+len(req.DeleteConfig) > 0 {
		err = e.Admin().AlterTopic(ctx, req.Topic, req.Config, req.DeleteConfig...)
	}
	if err == nil && req.Partitions > has {
		err = e.Admin().AddPartitions(ctx, req.Topic, req.Partitions)
	}
	if err != nil {
		return err
	}
	return out.Send(TopicChanged{req.Topic, "altered"})
}

func deleteTopic(ctx context.Context, e *stream.Engine, req TopicChange, out Out[TopicChanged]) error {
	if err := e.Admin().DeleteTopic(ctx, req.Topic); err != nil {
		return err
	}
	return out.Send(TopicChanged{req.Topic, "deleted"})
}
