package ops

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/stream"
)

// The operations on topics.
var (
	ListTopics     = defineOnBackend("topics.list", ReadLogs, listTopics)
	DescribeTopics = define("topics.describe", ReadLogs, describeTopics)
	CreateTopic    = define("topics.create", Create, createTopic)
	AlterTopic     = define("topics.alter", Write, topicChanger{execute: true}.alter)
	DeleteTopic    = define("topics.delete", Write, topicChanger{execute: true}.delete)
	// These two only say what the change would destroy.
	PlanAlterTopic  = define("topics.plan_alter", ReadAll, topicChanger{}.alter)
	PlanDeleteTopic = define("topics.plan_delete", ReadAll, topicChanger{}.delete)
)

// TopicsRequest selects topics; without names, all.
type TopicsRequest struct {
	Topics []string `json:"topics,omitzero"`
	Window Window   `json:"window,omitzero"` // of each topic's partitions, for DescribeTopics
	// Inherited makes ListTopics include the settings that a topic has from its cluster, such as Kafka's retention of a week.
	Inherited bool `json:"inherited,omitzero"`
}

// Topic describes a topic without opening its logs.
type Topic struct {
	Topic      string            `json:"topic"`
	Partitions int               `json:"partitions"`
	Config     map[string]string `json:"config"` // settings that differ from the defaults; nil: unknown
	// FittedSegmentBytes is the size of segments if that is derived from retention.bytes.
	FittedSegmentBytes int64 `json:"fitted_segment_bytes,omitzero"`
}

// MaxMessageBytes returns the topic's max.message.bytes.
func (t Topic) MaxMessageBytes() int {
	if n, err := strconv.Atoi(t.Config["max.message.bytes"]); err == nil {
		return n
	}
	return broker.DefaultMaxMessageBytes
}

// fittedSegmentBytes returns a topic's segment size if that is derived from retention.bytes, and otherwise 0.
func (b backendClient) fittedSegmentBytes(info stream.TopicInfo) int64 {
	if b.engine == nil {
		return 0
	}
	t, err := internals.Broker(b.engine).Catalog.Topic(info.Name)
	if given, _ := broker.ParseConfig(info.Config); err != nil || given.SegmentBytes == t.Settings().SegmentBytes {
		return 0
	}
	return t.Settings().SegmentBytes
}

func listTopics(ctx context.Context, b backendClient, req TopicsRequest, out Out[Topic]) error {
	topics, err := b.client.Admin().Topics(ctx, req.Topics...)
	for _, t := range topics {
		if b.engine != nil && internals.Broker(b.engine).LockedByOther() {
			t.Config = nil
		} else if t.Config == nil {
			t.Config = map[string]string{}
		}
		if cluster, ok := b.client.Admin().(owntopic.Cluster); ok && req.Inherited {
			inEffect, _, err := cluster.TopicSettings(ctx, t.Name)
			if err != nil {
				return err
			}
			t.Config = inEffect
		}
		if err := out.Send(Topic{t.Name, t.Partitions, t.Config, b.fittedSegmentBytes(t)}); err != nil {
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
	topics, err := internals.Broker(e).Catalog.Topics(req.Topics...)
	if err != nil {
		return err
	}
	progress := Progress{What: "partitions"}
	for _, t := range topics {
		progress.Total += int64(t.PartitionCount())
	}
	var failed failures
	if len(req.Topics) == 0 { // as in Admin.Health
		failed.add(internals.Broker(e).MetaFailure())
	}
	for _, t := range topics {
		from, to := req.Window.bounds(t.PartitionCount())
		for n := int32(from); n < int32(to); n++ {
			if err := ctx.Err(); err != nil {
				return err
			}
			out.Progress(progress)
			progress.Done++
			d, err := describePartition(t, n)
			if t.Deleted() {
				break
			}
			failed.add(err)
			if err := out.Send(d); err != nil {
				return err
			}
		}
	}
	return failed.err()
}

func describePartition(t *broker.Topic, n int32) (Partition, error) {
	d := Partition{Topic: t.Name(), Partition: n}
	p := t.UsedPartition(n)
	if p == nil {
		d.Start = new(int64)
		d.End = new(int64)
		d.Bytes = new(int64)
		d.State = stream.PartitionOK.String()
		return d, nil
	}
	l, err := p.Log()
	if err == nil {
		start, end, _ := l.Bounds()
		d.Start = &start
		d.End = &end
		d.Bytes = new(l.BatchBytes())
	}
	state, why := p.Health()
	d.State = state.String()
	if why != nil {
		err = why
	}
	if err != nil {
		d.Error = err.Error()
	}
	return d, err
}

// maxUnusedPartitions is the most partitions that a topic may have for commands to cover its unused partitions too.
const maxUnusedPartitions = 10_000

// coveredPartitions returns the partitions that a command on a whole topic works on. In a very large topic these are
// only the used ones, since each open log takes memory.
func coveredPartitions(t *broker.Topic) []*broker.Partition {
	if t.PartitionCount() > maxUnusedPartitions {
		return t.UsedPartitions()
	}
	return t.Partitions()
}

// topicsOf returns the topics of ps, each once. ps must be sorted.
func topicsOf(ps []*broker.Partition) (topics []*broker.Topic) {
	for _, p := range ps {
		topics = append(topics, p.Topic())
	}
	return slices.Compact(topics)
}

// omission is the number of a topic's partitions that a command does not cover.
type omission struct {
	topic      string
	partitions int
}

// leftOut returns, for each of the topics, how many of its partitions are not in ps. It omits topics that ps covers fully.
func leftOut(ps []*broker.Partition, topics []*broker.Topic) (omissions []omission) {
	covered := map[*broker.Topic]int{}
	for _, p := range ps {
		covered[p.Topic()]++
	}
	for _, t := range topics {
		if missing := t.PartitionCount() - covered[t]; missing > 0 {
			omissions = append(omissions, omission{t.Name(), missing})
		}
	}
	return omissions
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
	Action string `json:"action"` // created, altered, deleted or unchanged
	Loss   Loss   `json:"removes,omitzero"`
}

func createTopic(ctx context.Context, e *stream.Engine, req TopicChange, out Out[TopicChanged]) error {
	err := e.Admin().CreateTopic(ctx, req.Topic, stream.TopicConfig{Partitions: req.Partitions, Config: req.Config})
	if err != nil {
		return err
	}
	return out.Send(TopicChanged{Topic: req.Topic, Action: "created"})
}

// topicChanger says what a change destroys, and then makes it if execute is set.
type topicChanger struct{ execute bool }

func (c topicChanger) alter(ctx context.Context, e *stream.Engine, req TopicChange, out Out[TopicChanged]) error {
	t, err := internals.Broker(e).Catalog.Topic(req.Topic)
	if err != nil {
		return err
	}
	has := t.PartitionCount()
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
	before, after, err := t.PreviewConfig(req.Config, req.DeleteConfig)
	if err != nil {
		return err
	}
	loss, err := noteLoss(ctx, e, t, removalBy(before, after), out)
	if err != nil {
		return err
	}
	if after.DeleteFinished && !before.DeleteFinished {
		finished, err := noteFinished(ctx, e, t, out)
		if err != nil {
			return err
		}
		loss.Incomplete = loss.Incomplete || (loss.Records > 0 && finished > 0) // the two may overlap
		loss.Records = max(loss.Records, finished)
	}
	noteStateAltered(ctx, e, out, req.Topic, after, req.Partitions)
	if after.HasLargeSegments() && !before.HasLargeSegments() {
		out.Notef("%s will exceed retention.bytes, since only whole segments are removed; set segment.bytes=%d", req.Topic,
			after.FittingSegmentBytes())
	}
	if age := t.PreviewAdvice(req.Config, req.DeleteConfig); age > 0 {
		out.Notef("%s will keep old records for days, since retention and compaction wait for a segment to end; set segment.ms=%d",
			req.Topic, age.Milliseconds())
	}
	if req.Partitions > has && hasRecords(t) {
		out.Notef("keys of %s move to other partitions, so their new records may be read before their old ones", req.Topic)
	}
	if !c.execute {
		return out.Send(TopicChanged{req.Topic, "unchanged", loss})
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
	return out.Send(TopicChanged{req.Topic, "altered", loss})
}

// hasRecords reports whether a log of the topic is known not to be empty.
func hasRecords(t *broker.Topic) bool {
	return slices.ContainsFunc(t.UsedPartitions(), func(p *broker.Partition) bool {
		start, end, _, _ := p.Bounds()
		return start < end
	})
}

func (c topicChanger) delete(ctx context.Context, e *stream.Engine, req TopicChange, out Out[TopicChanged]) error {
	t, err := internals.Broker(e).Catalog.Topic(req.Topic)
	if err != nil {
		return err
	}
	loss, err := noteLoss(ctx, e, t, removal{all: true}, out)
	if err != nil {
		return err
	}
	noteStateDeleted(ctx, e, out, req.Topic)
	if !c.execute {
		return out.Send(TopicChanged{req.Topic, "unchanged", loss})
	}
	if err := e.Admin().DeleteTopic(ctx, req.Topic); err != nil {
		return err
	}
	return out.Send(TopicChanged{req.Topic, "deleted", loss})
}
