package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// electedAdmin extends fullAdmin for Kafka, which sees a queue with a keeper only as a group and three topics.
type electedAdmin struct {
	fullAdmin
	queues *elected.Queues
}

// Topics describes topics. Without names it leaves out the queues' internal topics, as it leaves out Kafka's internal topics.
func (a electedAdmin) Topics(ctx context.Context, names ...string) ([]stream.TopicInfo, error) {
	topics, err := a.admin.Topics(ctx, names...)
	if len(names) == 0 {
		topics = slices.DeleteFunc(topics, func(t stream.TopicInfo) bool { return elected.QueueOfTopic(t.Name) != "" })
	}
	return topics, err
}

func (a electedAdmin) Groups(ctx context.Context, names ...string) ([]stream.GroupInfo, error) {
	ctx = usercode.OrBackground(ctx)
	if len(names) > 0 {
		return describeEach(ctx, names, false, a.groupOrQueue)
	}
	groups, err := a.groupNames(ctx)
	if err != nil {
		return nil, err
	}
	queues, err := a.queues.Names(ctx)
	if err != nil {
		return nil, err
	}
	return describeEach(ctx, append(groups, queues...), true, func(ctx context.Context, name string) (stream.GroupInfo, error) {
		g, err := a.groupOrQueue(ctx, name)
		if isAny(err, kafka.ErrCorrupt, kafka.ErrUnsupported) { // one such queue must not hide the others
			return a.groupInfo(ctx, name)
		}
		return g, err
	})
}

func (a electedAdmin) groupOrQueue(ctx context.Context, name string) (stream.GroupInfo, error) {
	switch isQueue, err := a.queues.Has(ctx, name); {
	case err != nil:
		return stream.GroupInfo{}, err
	case isQueue:
		return a.DescribeQueue(ctx, name)
	}
	return a.groupInfo(ctx, name)
}

func (a electedAdmin) Explain(ctx context.Context, group string) ([]stream.Explanation, error) {
	ctx = usercode.OrBackground(ctx)
	switch isQueue, err := a.queues.Has(ctx, group); {
	case err != nil:
		return nil, err
	case isQueue:
		return a.ExplainQueue(ctx, group)
	}
	return a.admin.Explain(ctx, group)
}

func (a electedAdmin) DeleteGroup(ctx context.Context, group string) error {
	ctx = usercode.OrBackground(ctx)
	switch isQueue, err := a.queues.Has(ctx, group); {
	case err != nil:
		return err
	case isQueue:
		return a.queues.Delete(ctx, group)
	}
	if g, _ := a.describe(ctx, group); g.isElection { // its topics are hidden from this client, or gone
		return a.queues.Delete(ctx, group)
	}
	return a.admin.DeleteGroup(ctx, group)
}

func errFullQueue(name string) error {
	return fmt.Errorf("%w: %q is a queue with a keeper, which needs Options.FullQueues or job.Open without Options.ShareGroups, "+
		"and the rights on its topics", kafka.ErrInconsistentProtocol, name)
}

func (a electedAdmin) SetOffsets(ctx context.Context, group string, o stream.Offsets) error {
	ctx = usercode.OrBackground(ctx)
	switch isQueue, err := a.queues.Has(ctx, group); {
	case err != nil:
		return err
	case !isQueue:
		return a.admin.SetOffsets(ctx, group, o)
	}
	if err := a.conn.checkOffsets(ctx, o); err != nil {
		return err
	}
	starts, err := a.conn.listOffsets(ctx, atStart, stream.ReadUncommitted, partitionsOf(o))
	if err != nil {
		return err
	}
	for tp, at := range o {
		starts[tp] = stream.OffsetMetadata{Offset: max(at.Offset, starts[tp].Offset)}
	}
	return a.SetQueueOffsets(ctx, group, starts)
}

func (a electedAdmin) ResetOffsets(
	ctx context.Context, group string, to stream.OffsetSpec, tps ...stream.TopicPartition,
) (stream.Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	switch isQueue, err := a.queues.Has(ctx, group); {
	case err != nil:
		return nil, err
	case !isQueue:
		return a.admin.ResetOffsets(ctx, group, to, tps...)
	}
	g, err := a.DescribeQueue(ctx, group)
	if err != nil {
		return nil, err
	}
	o, err := a.resolveOffsets(ctx, to, g.Offsets, tps)
	if err == nil {
		err = a.SetQueueOffsets(ctx, group, o)
	}
	if err != nil {
		return nil, err
	}
	return o, nil
}

func (a electedAdmin) DeleteOffsets(ctx context.Context, group string, tps ...stream.TopicPartition) error {
	ctx = usercode.OrBackground(ctx)
	switch isQueue, err := a.queues.Has(ctx, group); {
	case err != nil:
		return err
	case isQueue:
		return a.RemoveQueueTopics(ctx, group, topicsOf(tps))
	}
	return a.admin.DeleteOffsets(ctx, group, tps...)
}

func (a electedAdmin) QueueNames(ctx context.Context) ([]string, error) { return a.queues.Names(ctx) }

func (a electedAdmin) FindOpenJob(ctx context.Context, topic, id string) (queue, state string, err error) {
	names, err := a.queues.Names(ctx)
	for i := 0; i < len(names) && queue == "" && err == nil; i++ {
		if a.queues.MayWorkOn(ctx, names[i], topic) {
			queue, state, err = a.FindOpenJobAt(ctx, names[i], topic, id)
		}
		if isAny(err, kafka.ErrUnknownGroup, ErrAccessDenied) { // deleted, or another tenant's
			err = nil
		}
	}
	return queue, state, err
}
