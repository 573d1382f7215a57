package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// describeGroup returns a group's state and members. Kafka shows neither the leader nor a classic group's generation.
func (c *conn) describeGroup(ctx context.Context, name string) (info stream.GroupInfo, err error) {
	req := &kmsg.DescribeGroupsRequest{Groups: []string{name}}
	err = query(ctx, c, req, func(resp *kmsg.DescribeGroupsResponse) error {
		if len(resp.Groups) == 0 {
			return errNoResponse
		}
		g := resp.Groups[0]
		if g.ErrorCode == 0 && g.State == "Dead" {
			return fmt.Errorf("%w: %s", kafka.ErrUnknownGroup, kafka.Printable(name))
		}
		info = stream.GroupInfo{Group: name, State: g.State, Assignor: g.Protocol, Generation: -1}
		for _, m := range g.Members {
			tps, _ := group.ParseAssignment(m.MemberAssignment) // groups that are not consumers have other formats
			info.Members = append(info.Members, stream.MemberInfo{
				MemberID: m.MemberID, InstanceID: orEmpty(m.InstanceID), ClientID: m.ClientID, Host: m.ClientHost,
				Assignment: tps,
			})
		}
		return codeError(g.ErrorCode, name, nil)
	})
	if errors.Is(err, kafka.ErrUnknownGroup) {
		if info, err := c.describeConsumerGroup(ctx, name); !errors.Is(err, kafka.ErrUnsupported) {
			return info, err
		}
	}
	return info, err
}

// describeConsumerGroup describes a group of KIP-848, which DescribeGroups calls unknown.
func (c *conn) describeConsumerGroup(ctx context.Context, name string) (info stream.GroupInfo, err error) {
	states := map[string]string{"Assigning": "PreparingRebalance", "Reconciling": "CompletingRebalance"}
	req := &kmsg.ConsumerGroupDescribeRequest{Groups: []string{name}}
	err = query(ctx, c, req, func(resp *kmsg.ConsumerGroupDescribeResponse) error {
		if len(resp.Groups) == 0 {
			return errNoResponse
		}
		g := resp.Groups[0]
		info = stream.GroupInfo{
			Group: name, State: cmp.Or(states[g.State], g.State), Assignor: g.AssignorName, Generation: g.Epoch,
		}
		for _, m := range g.Members {
			member := stream.MemberInfo{
				MemberID: m.MemberID, InstanceID: orEmpty(m.InstanceID), ClientID: m.ClientID, Host: m.ClientHost,
			}
			for _, t := range m.Assignment.TopicPartitions {
				for _, n := range t.Partitions {
					member.Assignment = append(member.Assignment, partition(t.Topic, n))
				}
			}
			info.Members = append(info.Members, member)
		}
		return codeError(g.ErrorCode, name, nil)
	})
	return info, err
}

const shareGroup = "share"

// groupTypes returns the type of each group, by name.
func (a admin) groupTypes(ctx context.Context) (map[string]string, error) {
	types := map[string]string{}
	return types, query(ctx, a.c.conn, kmsg.NewPtrListGroupsRequest(), func(resp *kmsg.ListGroupsResponse) error {
		for _, g := range resp.Groups {
			types[g.Group] = strings.ToLower(g.GroupType)
		}
		return codeError(resp.ErrorCode, "groups", nil)
	})
}

func (a admin) Groups(ctx context.Context, names ...string) (out []stream.GroupInfo, err error) {
	all := len(names) == 0
	if all {
		types, err := a.groupTypes(ctx)
		if err != nil {
			return nil, err
		}
		maps.DeleteFunc(types, func(_, kind string) bool { return kind == shareGroup })
		names = slices.Sorted(maps.Keys(types))
	}
	for _, name := range names {
		switch g, err := a.group(ctx, name); {
		case all && errors.Is(err, kafka.ErrUnknownGroup): // deleted meanwhile, or not a consumer group
		case err != nil:
			return nil, err
		default:
			out = append(out, g)
		}
	}
	return out, nil
}

func (a admin) group(ctx context.Context, name string) (g stream.GroupInfo, err error) {
	if g, err = a.c.conn.describeGroup(ctx, name); errors.Is(err, kafka.ErrUnknownGroup) {
		if types, _ := a.groupTypes(ctx); types[name] == shareGroup {
			err = fmt.Errorf("%w: %s is a queue; use kafka-share-groups.sh", kafka.ErrUnsupported, kafka.Printable(name))
		}
	}
	if err != nil {
		return g, err
	}
	slices.SortFunc(g.Members, func(x, y stream.MemberInfo) int { return cmp.Compare(x.MemberID, y.MemberID) })
	if g.Offsets, err = a.c.conn.committed(ctx, name, nil, false); err != nil {
		return g, err
	}
	positions := groupPositions(g)
	m, err := a.c.conn.metadata(ctx, topicsOf(partitionsOf(positions)))
	if err != nil {
		return g, err
	}
	maps.DeleteFunc(positions, func(tp stream.TopicPartition, _ stream.OffsetMetadata) bool { return m.leader(tp) < 0 })
	g.Lag, err = a.c.lag(ctx, positions, stream.ReadUncommitted)
	return g, err
}

// groupPositions returns the committed offsets, and 0 for assigned partitions without one.
func groupPositions(g stream.GroupInfo) stream.Offsets {
	o := maps.Clone(g.Offsets)
	for _, m := range g.Members {
		for _, tp := range m.Assignment {
			o[tp] = g.Offsets[tp]
		}
	}
	return o
}

func (a admin) DeleteGroup(ctx context.Context, group string) error {
	req := &kmsg.DeleteGroupsRequest{Groups: []string{group}}
	return update(ctx, a.c.conn, req, func(resp *kmsg.DeleteGroupsResponse) error {
		for _, g := range resp.Groups {
			return codeError(g.ErrorCode, group, nil)
		}
		return errNoResponse
	})
}

func (a admin) SetOffsets(ctx context.Context, group string, o stream.Offsets) error {
	if group == "" {
		return errNoGroup
	}
	if err := cmp.Or(checkLength("the group", group), a.c.conn.checkOffsets(ctx, o)); err != nil {
		return err
	}
	err := a.c.conn.commit(ctx, stream.GroupMetadata{Group: group, Generation: -1}, o)
	if isCommitRejected(err) {
		return fmt.Errorf("%w: %w", kafka.ErrGroupNotEmpty, err)
	}
	return err
}

func (a admin) ResetOffsets(
	ctx context.Context, group string, to stream.OffsetSpec, tps ...stream.TopicPartition,
) (stream.Offsets, error) {
	old, err := a.c.conn.committed(ctx, group, nil, false)
	if err == nil && len(tps) == 0 {
		tps = partitionsOf(old)
		_, err = a.c.conn.describeGroup(ctx, group)
	}
	if err != nil {
		return nil, err
	}
	starts, ends, err := a.c.conn.bounds(ctx, stream.ReadUncommitted, tps)
	if err != nil {
		return nil, err
	}
	o := stream.Offsets{}
	for _, tp := range tps {
		start, end := starts[tp].Offset, ends[tp].Offset
		offset, err := to.Resolve(old[tp].Offset, start, end, func(t time.Time) (int64, bool, error) {
			found, err := a.OffsetsForTime(ctx, t, tp)
			return found[tp].Offset, len(found) > 0, err
		})
		if err != nil {
			return nil, err
		}
		o[tp] = stream.OffsetMetadata{Offset: offset, LeaderEpoch: -1}
	}
	if err := a.SetOffsets(ctx, group, o); err != nil {
		return nil, err
	}
	return o, nil
}

func (a admin) DeleteOffsets(ctx context.Context, group string, tps ...stream.TopicPartition) error {
	_, err := a.c.conn.lookup(ctx, tps...)
	if err = cmp.Or(err, checkLength("the group", group)); err != nil {
		return err
	}
	req := &kmsg.OffsetDeleteRequest{Group: group}
	for topic, ps := range byTopic(tps) {
		t := kmsg.OffsetDeleteRequestTopic{Topic: topic}
		for _, n := range ps {
			t.Partitions = append(t.Partitions, kmsg.OffsetDeleteRequestTopicPartition{Partition: n})
		}
		req.Topics = append(req.Topics, t)
	}
	return update(ctx, a.c.conn, req, func(resp *kmsg.OffsetDeleteResponse) error {
		err := codeError(resp.ErrorCode, group, nil)
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				err = cmp.Or(err, codeError(p.ErrorCode, partition(t.Topic, p.Partition), nil))
			}
		}
		return err
	})
}

func (a admin) DeadLetters(context.Context, string) iter.Seq2[stream.DeadLetter, error] {
	return func(yield func(stream.DeadLetter, error) bool) { yield(stream.DeadLetter{}, errNoDeadList) }
}

func (a admin) Redrive(context.Context, string, func(stream.DeadLetter) bool) (int, error) {
	return 0, errNoDeadList
}
