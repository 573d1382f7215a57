package wire

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/stats"
)

// shareType is a share group's type, and its protocol type.
const shareType = "share"

// shareGroups returns the queues whose names a client can be told, by name.
func (c *conn) shareGroups() []*queue.Queue {
	all := slices.DeleteFunc(c.b.Queues().Queues(), func(q *queue.Queue) bool { return !storable(q.Name()) })
	slices.SortFunc(all, func(a, b *queue.Queue) int { return strings.Compare(a.Name(), b.Name()) })
	return all
}

func shareState(members int) string {
	if members == 0 {
		return group.Empty.String()
	}
	return group.Stable.String()
}

func (c *conn) listedShareGroups(hasState func(string) bool) (listed []kmsg.ListGroupsResponseGroup) {
	for _, q := range c.shareGroups() {
		_, members := q.Use()
		if state := shareState(members); hasState(strings.ToLower(state)) {
			listed = append(listed, kmsg.ListGroupsResponseGroup{
				Group: q.Name(), ProtocolType: shareType, GroupState: state, GroupType: shareType,
			})
		}
	}
	return listed
}

func (c *conn) shareGroupDescribe(req *kmsg.ShareGroupDescribeRequest, resp *kmsg.ShareGroupDescribeResponse) {
	for _, name := range distinct(req.GroupIDs) {
		q, err := c.shareGroup(name)
		g := kmsg.ShareGroupDescribeResponseGroup{
			GroupID: name, ErrorCode: errorCode(err), ErrorMessage: errorMessage(err),
			AuthorizedOperations: operationsIf(req.IncludeAuthorizedOperations && err == nil, allOnGroup),
		}
		if err == nil {
			for i, m := range q.Members() {
				g.Members = append(g.Members, c.describedShareMember(m, i))
				g.GroupEpoch = max(g.GroupEpoch, m.External.Epoch)
			}
			g.GroupState = shareState(len(g.Members))
			g.AssignmentEpoch = g.GroupEpoch
			g.Assignor = "simple"
		}
		resp.Groups = append(resp.Groups, g)
	}
}

// describedShareMember also shows the program's own Queue values, which it numbers by their places in the list.
func (c *conn) describedShareMember(m member.Description, place int) kmsg.ShareGroupDescribeResponseGroupMember {
	out := kmsg.ShareGroupDescribeResponseGroupMember{
		MemberID: m.External.ID, RackID: orNull(m.External.Rack), MemberEpoch: m.External.Epoch, ClientID: m.External.ClientID,
		ClientHost: m.External.Host, SubscribedTopicNames: m.Topics,
	}
	if m.External.ID == "" {
		out.MemberID = fmt.Sprint("runnel-", place+1)
		out.ClientID = "runnel"
	}
	for _, a := range c.assignmentIn(m.Topics) {
		out.Assignment.TopicPartitions = append(out.Assignment.TopicPartitions,
			kmsg.ShareGroupDescribeResponseGroupMemberAssignmentTopicPartition{
				TopicID: a.id, Topic: a.topic, Partitions: a.partitions(),
			})
	}
	return out
}

// topicID returns a topic's id, or zeros if the topic does not exist.
func (c *conn) topicID(name string) (id [16]byte) {
	if t, err := (&topicRef{name: name}).resolve(c.b.Catalog); err == nil {
		id = t.ID()
	}
	return id
}

func (c *conn) describeShareGroupOffsets(
	req *kmsg.DescribeShareGroupOffsetsRequest, resp *kmsg.DescribeShareGroupOffsetsResponse,
) {
	seen := seenSet[string]{}
	for _, g := range req.Groups {
		if seen.first(g.GroupID) {
			topics, err := c.shareOffsets(g)
			resp.Groups = append(resp.Groups, kmsg.DescribeShareGroupOffsetsResponseGroup{
				GroupID: g.GroupID, Topics: topics, ErrorCode: coordinatorCode(err), ErrorMessage: errorMessage(err),
			})
		}
	}
}

// shareOffsets answers for the partitions that are asked for; without a list, for all of the queue. An unknown group or
// partition has no offset, which is no error.
func (c *conn) shareOffsets(
	asked kmsg.DescribeShareGroupOffsetsRequestGroup,
) (topics []kmsg.DescribeShareGroupOffsetsResponseGroupTopic, err error) {
	var d queue.Stats
	if q := c.b.Queues().Queue(asked.GroupID); q != nil {
		if d, err = q.Stats(stats.FromLogs); err != nil {
			return nil, err
		}
	}
	known := map[string]map[int32]*stats.Partition{}
	var all []kmsg.DescribeShareGroupOffsetsRequestGroupTopic
	for i, p := range d.Partitions {
		if known[p.Topic] == nil {
			known[p.Topic] = map[int32]*stats.Partition{}
			all = append(all, kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: p.Topic})
		}
		known[p.Topic][p.Partition] = &d.Partitions[i]
		last := &all[len(all)-1]
		last.Partitions = append(last.Partitions, p.Partition)
	}
	if asked.Topics == nil {
		asked.Topics = all
	}

	for _, t := range asked.Topics {
		out := kmsg.DescribeShareGroupOffsetsResponseGroupTopic{Topic: t.Topic, TopicID: c.topicID(t.Topic)}
		partitions := known[t.Topic]
		for _, n := range t.Partitions {
			out.Partitions = append(out.Partitions, shareOffset(n, partitions[n]))
		}
		topics = append(topics, out)
	}
	return topics, nil
}

// shareOffset describes a partition. d is nil if the queue does not have it.
func shareOffset(n int32, d *stats.Partition) kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition {
	out := kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition{Partition: n, StartOffset: -1, Lag: -1}
	switch {
	case d == nil:
	case d.Floor < 0:
		out.ErrorCode, out.ErrorMessage = kerr.KafkaStorageError.Code, errorMessage(d.Err)
	default:
		out.StartOffset = d.Floor
		out.Lag = d.Ready + d.Scheduled + d.Held + d.InWork + d.Waiting
	}
	return out
}

func (c *conn) alterShareGroupOffsets(
	req *kmsg.AlterShareGroupOffsetsRequest, resp *kmsg.AlterShareGroupOffsetsResponse,
) {
	starts := map[*broker.Partition]int64{}
	for _, t := range req.Topics {
		out := kmsg.AlterShareGroupOffsetsResponseTopic{Topic: t.Topic, TopicID: c.topicID(t.Topic)}
		for _, asked := range t.Partitions {
			p, err := c.checkShareStart(t.Topic, asked.Partition, asked.StartOffset)
			if err == nil {
				starts[p] = asked.StartOffset
			}
			out.Partitions = append(out.Partitions, kmsg.AlterShareGroupOffsetsResponseTopicPartition{
				Partition: asked.Partition, ErrorCode: errorCode(err), ErrorMessage: errorMessage(err),
			})
		}
		resp.Topics = append(resp.Topics, out)
	}
	if err := c.setShareStarts(req.GroupID, starts); err != nil {
		resp.Topics = nil
		resp.ErrorCode, resp.ErrorMessage = coordinatorCode(err), errorMessage(err)
	}
}

// checkShareStart returns a partition, if a queue can start at that offset of it.
func (c *conn) checkShareStart(topic string, n int32, offset int64) (*broker.Partition, error) {
	p, f, err := c.findLog(topic, n, -1)
	if err != nil {
		return nil, err
	}
	if _, end, _ := f.Bounds(); offset < 0 || offset > end {
		return nil, refusef(kerr.OffsetOutOfRange, "the offset is %d, and the log ends at %d", offset, end)
	}
	return p, nil
}

// setShareStarts sets a share group's start offsets. It creates the group if needed, so that its first member begins at these
// offsets.
func (c *conn) setShareStarts(name string, starts map[*broker.Partition]int64) error {
	if err := checkShareGroupName(name); err != nil || len(starts) == 0 {
		return err
	}
	q, err := c.ensureShareGroup(name)
	if err != nil {
		return err
	}
	var commits []broker.Commit
	for p, offset := range starts {
		commits = append(commits, broker.Commit{Partition: p, Offset: offset})
	}
	return c.b.QueueAdmin.SetQueueOffsets(c.ctx, q, commits)
}

func (c *conn) deleteShareGroupOffsets(
	req *kmsg.DeleteShareGroupOffsetsRequest, resp *kmsg.DeleteShareGroupOffsetsResponse,
) {
	err := c.removeShareTopics(req, resp)
	if errors.Is(err, kafka.ErrGroupSubscribed) { // a member has just joined
		err = refusef(kerr.NonEmptyGroup, "%v", err)
	}
	if err != nil {
		resp.Topics = nil
		resp.ErrorCode, resp.ErrorMessage = coordinatorCode(err), errorMessage(err)
	}
}

func (c *conn) removeShareTopics(
	req *kmsg.DeleteShareGroupOffsetsRequest, resp *kmsg.DeleteShareGroupOffsetsResponse,
) error {
	q, err := c.shareGroup(req.GroupID)
	if err = cmp.Or(checkShareGroupName(req.GroupID), err); err != nil {
		return err
	}
	settings, members := q.Use()
	if members > 0 {
		return refusef(kerr.NonEmptyGroup, "the group has %d members", members)
	}

	var names []string
	for _, t := range req.Topics {
		out := kmsg.DeleteShareGroupOffsetsResponseTopic{Topic: t.Topic, TopicID: c.topicID(t.Topic)}
		if _, has := slices.BinarySearch(settings.Topics, t.Topic); has {
			names = append(names, t.Topic)
		} else {
			out.ErrorCode = kerr.UnknownTopicOrPartition.Code
			out.ErrorMessage = new("There is no offset information to delete.")
		}
		resp.Topics = append(resp.Topics, out)
	}
	return q.RemoveTopics(c.ctx, names)
}
