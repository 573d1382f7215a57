package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// groupDescription is a group's state and members. For a queue, Queue is not nil, and only its field Open is set.
type groupDescription struct {
	stream.GroupInfo
	topics       []string             // to which members subscribe by name; may repeat
	ownership    map[string]ownership // by member id; only of a consumer group
	protocolType string               // of a classic group; "" if it has never had members
	subscribes   bool                 // consumers have been its members, as opposed to using Assign
	isElection   bool                 // of a queue with a keeper on Kafka
	offers       [][]byte             // of the members of an election
	chosen       *stream.MemberInfo   // the keeper, among the members of an election; nil during a rebalance
}

// describer describes one type of group.
type describer func(ctx context.Context, name string) (groupDescription, error)

// describeBy describes a group with the first of the requests that finds it. Each request knows one type of group, and reports
// groups of other types as unknown.
func describeBy(ctx context.Context, name string, requests ...describer) (groupDescription, error) {
	if name != "" && checkLength("the group", name) == nil {
		for _, describe := range requests {
			if g, err := describe(ctx, name); !isAny(err, kafka.ErrUnknownGroup, kafka.ErrUnsupported) {
				return g, err
			}
		}
	}
	return groupDescription{}, fmt.Errorf("%w: %.255q", kafka.ErrUnknownGroup, name)
}

// describeGroup describes a consumer group of either protocol.
func (c *conn) describeGroup(ctx context.Context, name string) (stream.GroupInfo, error) {
	g, err := describeBy(ctx, name, c.describeClassicGroup, c.describeConsumerGroup)
	return g.GroupInfo, err
}

// describe describes a consumer group or a queue. Some brokers show a group of KIP-848 as a classic one too, with less
// detail.
func (a admin) describe(ctx context.Context, name string) (groupDescription, error) {
	c := a.conn
	return describeBy(ctx, name, c.describeConsumerGroup, c.describeClassicGroup, c.describeShareGroup)
}

// describeClassicGroup describes a group of the classic protocol. It leaves out the leader and the generation, which Kafka does not
// show.
func (c *conn) describeClassicGroup(ctx context.Context, name string) (info groupDescription, err error) {
	req := &kmsg.DescribeGroupsRequest{Groups: []string{name}}
	err = query(ctx, c, req, func(resp *kmsg.DescribeGroupsResponse) error {
		if len(resp.Groups) == 0 {
			return errNoResponse
		}
		g := resp.Groups[0]
		if g.ErrorCode == 0 && g.State == "Dead" {
			return fmt.Errorf("%w: %s", kafka.ErrUnknownGroup, kafka.Printable(name))
		}
		info.GroupInfo = stream.GroupInfo{Group: name, State: g.State, Assignor: g.Protocol, Generation: -1}
		info.protocolType = g.ProtocolType
		info.subscribes = g.ProtocolType == group.ConsumerProtocol
		info.isElection = g.ProtocolType == electionProtocolType
		info.ownership = map[string]ownership{}
		for _, m := range g.Members {
			var tps []stream.TopicPartition
			if g.ProtocolType == group.ConsumerProtocol { // both are empty during a rebalance
				tps, _ = group.ParseAssignment(m.MemberAssignment)
				s, _ := group.ParseSubscription(m.ProtocolMetadata)
				info.topics = append(info.topics, s.Topics...)
				info.ownership[m.MemberID] = classicOwnership(g.State, s, tps)
			}
			info.Members = append(info.Members, stream.MemberInfo{
				MemberID: m.MemberID, InstanceID: orEmpty(m.InstanceID), ClientID: m.ClientID, Host: m.ClientHost,
				Assignment: tps,
			})
			if info.isElection {
				info.offers = append(info.offers, m.ProtocolMetadata)
			}
			if info.isElection && len(m.MemberAssignment) > 0 {
				info.chosen = new(info.Members[len(info.Members)-1])
			}
		}
		return codeError(g.ErrorCode, name, nil)
	})
	return info, err
}

// describeConsumerGroup describes a group of KIP-848.
func (c *conn) describeConsumerGroup(ctx context.Context, name string) (info groupDescription, err error) {
	// The states get the names of the classic protocol, which GroupInfo.State uses.
	states := map[string]string{"Assigning": "PreparingRebalance", "Reconciling": "CompletingRebalance"}
	req := &kmsg.ConsumerGroupDescribeRequest{Groups: []string{name}}
	err = query(ctx, c, req, func(resp *kmsg.ConsumerGroupDescribeResponse) error {
		if len(resp.Groups) == 0 {
			return errNoResponse
		}
		g := resp.Groups[0]
		info.GroupInfo = stream.GroupInfo{
			Group: name, State: cmp.Or(states[g.State], g.State), Assignor: g.AssignorName, Generation: g.Epoch,
		}
		info.subscribes = true
		info.ownership = map[string]ownership{}
		for _, m := range g.Members {
			member := stream.MemberInfo{
				MemberID: m.MemberID, InstanceID: orEmpty(m.InstanceID), ClientID: m.ClientID, Host: m.ClientHost,
			}
			for _, t := range m.Assignment.TopicPartitions {
				if t.Topic == "" { // some brokers give only the id
					t.Topic = c.topicWithID(ctx, t.TopicID, m.SubscribedTopics)
				}
				for _, n := range t.Partitions {
					member.Assignment = append(member.Assignment, partition(t.Topic, n))
				}
			}
			slices.SortFunc(member.Assignment, stream.TopicPartition.Compare)
			info.Members = append(info.Members, member)
			info.topics = append(info.topics, m.SubscribedTopics...)
			info.ownership[m.MemberID] = consumerOwnership(&m, member.Assignment)
		}
		return codeError(g.ErrorCode, name, nil)
	})
	return info, err
}

// topicWithID returns the name of the topic among topics that has this id, or "" if it finds none.
func (c *conn) topicWithID(ctx context.Context, id [16]byte, topics []string) string {
	known, _ := c.metadata(ctx, topics)
	for name, t := range known {
		if t.id == id {
			return name
		}
	}
	return ""
}

// Groups describes the named groups, and fails if it cannot describe one of them. Without names it describes all groups, and skips
// those that are unknown or that the client may not describe.
func (a admin) Groups(ctx context.Context, names ...string) (_ []stream.GroupInfo, err error) {
	ctx = usercode.OrBackground(ctx)
	all := len(names) == 0
	if all {
		if names, err = a.groupNames(ctx); err != nil {
			return nil, err
		}
	}
	return describeEach(ctx, names, all, a.groupInfo)
}

func (a admin) groupNames(ctx context.Context) (names []string, err error) {
	groups, err := a.conn.listGroups(ctx)
	for _, g := range groups {
		names = append(names, g.Group)
	}
	return names, err
}

// listGroups asks all brokers for their groups. They leave out those that the client may not describe, unless it may
// describe the cluster.
func (c *conn) listGroups(ctx context.Context) (groups []kmsg.ListGroupsResponseGroup, err error) {
	err = query(ctx, c, kmsg.NewPtrListGroupsRequest(), func(resp *kmsg.ListGroupsResponse) error {
		groups = resp.Groups
		return codeError(resp.ErrorCode, "groups", nil)
	})
	return groups, err
}

// describeEach calls describe for each name, and collects the results. all says that the cluster has listed the names, and not the
// caller. Unknown groups, and those that the client may not describe, are then skipped.
func describeEach(
	ctx context.Context, names []string, all bool, describe func(context.Context, string) (stream.GroupInfo, error),
) (out []stream.GroupInfo, _ error) {
	if all {
		names = slices.Compact(slices.Sorted(slices.Values(names)))
	}
	for _, name := range names {
		switch g, err := describe(ctx, name); {
		case all && isAny(err, kafka.ErrUnknownGroup, ErrAccessDenied): // deleted, of another type, or another tenant's
		case err != nil:
			return nil, err
		default:
			out = append(out, g)
		}
	}
	return out, nil
}

func (a admin) groupInfo(ctx context.Context, name string) (stream.GroupInfo, error) {
	g, err := a.group(ctx, name)
	return g.GroupInfo, err
}

// groupReport is a group with its offsets and lag.
type groupReport struct {
	groupDescription
	uncommitted []stream.TopicPartition // of a consumer group without members; see admin.uncommitted
	// Of a queue:
	settings shareSettings
	stored   map[stream.TopicPartition]sharePosition
	ends     stream.Offsets // the last stable offsets
}

// group describes a consumer group or a queue, with its offsets and lag. Partitions without a leader have no lag.
func (a admin) group(ctx context.Context, name string) (g groupReport, err error) {
	if g.groupDescription, err = a.describe(ctx, name); err != nil {
		return g, err
	}
	if g.Queue != nil {
		err = a.measureQueue(ctx, &g)
		return g, err
	}

	slices.SortFunc(g.Members, func(x, y stream.MemberInfo) int { return cmp.Compare(x.MemberID, y.MemberID) })
	if g.isElection { // its one offset is no position
		return g, nil
	}
	if g.Offsets, err = a.conn.committed(ctx, name, nil, false); err != nil {
		return g, err
	}
	positions := groupPositions(g.GroupInfo)
	m, err := a.conn.metadata(ctx, topicsOf(partitionsOf(positions)))
	if err != nil {
		return g, err
	}
	maps.DeleteFunc(positions, func(tp stream.TopicPartition, _ stream.OffsetMetadata) bool { return m.leader(tp) < 0 })
	if len(g.Members) == 0 {
		g.uncommitted = a.uncommitted(ctx, m, g.Offsets)
	}
	if g.subscribes { // a group that has only used Assign may never read the other partitions
		for _, tp := range g.uncommitted {
			positions[tp] = stream.OffsetMetadata{}
		}
	}
	if client.NeedsLag(ctx) {
		g.Lag, err = a.client.groupLag(ctx, positions)
	}
	return g, err
}

// uncommitted returns, in order, the partitions of m that have records but no offset in committed. It omits those that cannot be
// asked, since it only adds to a report.
func (a admin) uncommitted(ctx context.Context, m metadata, committed stream.Offsets) []stream.TopicPartition {
	tps := slices.DeleteFunc(m.partitions(), func(tp stream.TopicPartition) bool {
		_, isCommitted := committed[tp]
		return isCommitted || m.lacksLeader(tp)
	})
	if len(tps) == 0 {
		return nil
	}
	starts, ends, err := a.conn.bounds(ctx, stream.ReadUncommitted, tps)
	if err != nil {
		return nil
	}
	slices.SortFunc(tps, stream.TopicPartition.Compare)
	return slices.DeleteFunc(tps, func(tp stream.TopicPartition) bool { return starts[tp].Offset >= ends[tp].Offset })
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
	ctx = usercode.OrBackground(ctx)
	if checkLength("the group", group) != nil {
		return kafka.ErrUnknownGroup
	}
	a.client.forgetWatched(group)
	defer a.client.forgetWatched(group)
	req := &kmsg.DeleteGroupsRequest{Groups: []string{group}}
	err := update(ctx, a.conn, req, func(resp *kmsg.DeleteGroupsResponse) error {
		for _, g := range resp.Groups {
			return codeError(g.ErrorCode, group, nil)
		}
		return errNoResponse
	})
	if errors.Is(err, kafka.ErrGroupNotEmpty) {
		if g, _ := a.describe(ctx, group); g.Queue != nil {
			return kafka.QueueIsOpen(group)
		}
	}
	return err
}

// idleGroup describes a group whose offsets are about to be set. State is "" if it does not exist.
func (a admin) idleGroup(ctx context.Context, name string) (g groupDescription, err error) {
	if name == "" {
		return g, errNoGroup
	}
	if g, err = a.describe(ctx, name); errors.Is(err, kafka.ErrUnknownGroup) {
		return g, checkLength("the group", name)
	}
	if g.isElection {
		return g, errFullQueue(name)
	}
	if g.Queue != nil && g.Queue.Open > 0 {
		return g, kafka.QueueIsOpen(name)
	}
	if len(g.Members) > 0 {
		return g, fmt.Errorf("%w: %s", kafka.ErrGroupNotEmpty, kafka.Printable(name))
	}
	return g, err
}

// SetOffsets commits from outside the group, which Kafka allows only while it has no members.
func (a admin) SetOffsets(ctx context.Context, group string, o stream.Offsets) error {
	ctx = usercode.OrBackground(ctx)
	g, err := a.idleGroup(ctx, group)
	if err == nil {
		err = a.conn.checkOffsets(ctx, o)
	}
	if err != nil || len(o) == 0 {
		return err
	}
	if g.Queue != nil {
		return a.conn.setQueueStart(ctx, group, o)
	}

	o, err = a.conn.withoutStaleEpochs(ctx, o, nil)
	if err != nil {
		return err
	}
	err = a.conn.commit(ctx, stream.GroupMetadata{Group: group, Generation: -1}, o)
	if client.IsCommitRejected(err) {
		return fmt.Errorf("%w: %w", kafka.ErrGroupNotEmpty, err)
	}
	return err
}

// ResetOffsets resolves the new offsets from the old ones and the ends of the logs, and then sets them.
func (a admin) ResetOffsets(
	ctx context.Context, group string, to stream.OffsetSpec, tps ...stream.TopicPartition,
) (stream.Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	var old stream.Offsets
	g, err := a.idleGroup(ctx, group)
	switch {
	case err != nil:
	case g.State == "" && len(tps) == 0:
		err = fmt.Errorf("%w: %s", kafka.ErrUnknownGroup, kafka.Printable(group))
	case g.Queue != nil:
		report := groupReport{groupDescription: g}
		err = a.measureQueue(ctx, &report)
		old = report.Offsets
	default:
		old, err = a.conn.committed(ctx, group, nil, false)
	}
	if err != nil {
		return nil, err
	}

	o, err := a.resolveOffsets(ctx, to, old, tps)
	if err == nil {
		err = a.SetOffsets(ctx, group, o)
	}
	if err != nil {
		return nil, err
	}
	if g.Queue == nil {
		a.warnOfLeftOut(ctx, group, old, o)
	}
	return o, nil
}

// warnOfLeftOut logs the partitions that a reset has left without an offset. Brokers forget the subscription of a stopped group, so it
// finds only those in the topics of the old and the moved offsets.
func (a admin) warnOfLeftOut(ctx context.Context, group string, old, moved stream.Offsets) {
	committed := maps.Clone(moved)
	maps.Copy(committed, old)
	var leftOut []stream.TopicPartition
	if m, err := a.conn.metadata(ctx, topicsOf(partitionsOf(committed))); err == nil {
		leftOut = a.uncommitted(ctx, m, committed)
	}
	client.WarnOfLeftOut(a.client.options.Logger, group, len(moved), leftOut)
}

// resolveOffsets returns the offsets that the spec selects in tps. If tps is empty, it uses the partitions of old.
func (a admin) resolveOffsets(
	ctx context.Context, to stream.OffsetSpec, old stream.Offsets, tps []stream.TopicPartition,
) (stream.Offsets, error) {
	if len(tps) == 0 {
		tps = partitionsOf(old)
	}
	starts, ends, err := a.conn.bounds(ctx, stream.ReadUncommitted, tps)
	if err != nil {
		return nil, err
	}

	o := stream.Offsets{}
	for _, tp := range tps {
		start := starts[tp].Offset
		end := ends[tp].Offset
		offset, err := internals.ResolveOffset(to, old[tp].Offset, start, end, func(t time.Time) (int64, bool, error) {
			found, err := a.OffsetsForTime(ctx, t, tp)
			return found[tp].Offset, len(found) > 0, err
		})
		if err != nil {
			return nil, err
		}
		o[tp] = stream.OffsetMetadata{Offset: offset, LeaderEpoch: -1}
	}
	return o, nil
}

func (a admin) DeleteOffsets(ctx context.Context, group string, tps ...stream.TopicPartition) error {
	ctx = usercode.OrBackground(ctx)
	_, err := a.conn.lookup(ctx, tps...)
	if err = cmp.Or(err, checkLength("the group", group)); err != nil {
		return err
	}
	g, err := a.describe(ctx, group)
	topics := topicsOf(tps)
	inUse := slices.IndexFunc(topics, func(topic string) bool { return slices.Contains(g.topics, topic) })
	switch {
	case err != nil:
		return err
	case inUse >= 0 && g.Queue != nil:
		return kafka.QueueIsOpenOn(group, topics[inUse])
	case inUse >= 0:
		return fmt.Errorf("%w: %q", kafka.ErrGroupSubscribed, group) // Kafka would delete those of the other topics
	case g.Queue != nil:
		return a.conn.removeQueueTopics(ctx, group, topics)
	}

	a.client.forgetWatched(group)
	defer a.client.forgetWatched(group)
	req := &kmsg.OffsetDeleteRequest{Group: group}
	for topic, ps := range byTopic(tps) {
		t := kmsg.OffsetDeleteRequestTopic{Topic: topic}
		for _, n := range ps {
			t.Partitions = append(t.Partitions, kmsg.OffsetDeleteRequestTopicPartition{Partition: n})
		}
		req.Topics = append(req.Topics, t)
	}
	return update(ctx, a.conn, req, func(resp *kmsg.OffsetDeleteResponse) error {
		err := codeError(resp.ErrorCode, group, nil)
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				err = cmp.Or(err, codeError(p.ErrorCode, partition(t.Topic, p.Partition), nil))
			}
		}
		return err
	})
}
