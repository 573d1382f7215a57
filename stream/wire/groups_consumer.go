package wire

import (
	"cmp"
	"errors"
	"regexp/syntax"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Limits of a member's regular expression.
const (
	maxRegexp     = 8192   // bytes
	maxRegexpSize = 50_000 // see expandedSize
)

// heartbeatInterval is the longest time until a member learns of a change. Kafka's is 5 s.
func (o *Options) heartbeatInterval() time.Duration {
	return min(time.Second, o.ConsumerSessionTimeout/3)
}

// waitingInterval is the heartbeat interval of a member that has partitions to give up or to take.
const waitingInterval = 100 * time.Millisecond

// consumerGroupHeartbeat serves the members that speak KIP-848. docs/kafka/wire-differences.md lists the main
// differences from Kafka 4.4. These are the others:
//
//   - A commit in a partition that another member owns or is about to get fails with STALE_MEMBER_EPOCH or
//     ILLEGAL_GENERATION.
//   - The heartbeat interval is 1 s, and 100 ms while partitions change owners. Kafka's is 5 s.
//   - A partition moves as soon as its owner has given it up, without waiting until the owner has given up all the partitions that
//     it must. A partition also moves at once from a static member that has closed.
//   - A join or a leave leads to a new assignment at once. In a group of 128 members or more, two assignments are at least 1 ms per
//     member apart: 200 ms for 200 members.
//   - DescribeGroups describes such a group, where Kafka says GROUP_ID_NOT_FOUND.
//   - A group's first epoch is 1, not 2. A member with nothing to give up is advanced to a new epoch at once, not in
//     its next heartbeat. A response that changes only the epoch repeats the assignment.
//   - A member that joins with a regular expression gets the matching topics at once, not in a later heartbeat.
//   - A classic member is asked to rejoin only if its partitions change. If only classic members are left, the group
//     becomes classic once they have reached their targets, not at once.
//   - A group can be Stable while a static member is away. A heartbeat of that member gets UNKNOWN_MEMBER_ID, not
//     FENCED_MEMBER_EPOCH. A static member may repeat its join with the same member id, and leave without its instance
//     id.
//   - A join without a rebalance timeout and partitions gets FENCED_MEMBER_EPOCH, not INVALID_REQUEST.
//   - A member's heartbeat or commit for an unknown group gets UNKNOWN_MEMBER_ID, not GROUP_ID_NOT_FOUND.
//   - A member may commit with a version of OffsetCommit below 9, and OffsetFetch may name a member of an empty group.
//   - ListGroups also finds a group in a handover under the classic names of its state.
func (c *conn) consumerGroupHeartbeat(
	req *kmsg.ConsumerGroupHeartbeatRequest, resp *kmsg.ConsumerGroupHeartbeatResponse,
) {
	var got group.HeartbeatResponse
	err := cmp.Or(checkHeartbeat(req), checkRegexp(orEmpty(req.SubscribedTopicRegex)))
	if err == nil {
		got, err = c.groups.ConsumerHeartbeat(c.heartbeatRequest(req))
	}
	if errors.Is(err, kafka.ErrInconsistentProtocol) {
		err = refusef(kerr.GroupIDNotFound, "not a consumer group: %v", err)
	}
	resp.ErrorCode, resp.ErrorMessage = coordinatorCode(err), errorMessage(err)
	if err != nil {
		return
	}
	resp.MemberID, resp.MemberEpoch = &got.MemberID, got.Epoch
	if req.MemberEpoch < group.JoinEpoch {
		return
	}
	interval := c.o.heartbeatInterval()
	if got.Waiting {
		interval = min(interval, waitingInterval)
	}
	resp.HeartbeatIntervalMillis = int32(interval.Milliseconds())
	if got.Changed || isFull(req) {
		resp.Assignment = &kmsg.ConsumerGroupHeartbeatResponseAssignment{}
		for _, t := range assignmentOf(got.Assignment, got.Topics).TopicPartitions {
			resp.Assignment.Topics = append(resp.Assignment.Topics,
				kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic{TopicID: t.TopicID, Partitions: t.Partitions})
		}
	}
}

// isFull reports whether a heartbeat has all fields. A client sends a full heartbeat to join, and after a lost response.
func isFull(req *kmsg.ConsumerGroupHeartbeatRequest) bool {
	return req.RebalanceTimeoutMillis != -1 && req.Topics != nil &&
		(req.SubscribedTopicNames != nil || req.SubscribedTopicRegex != nil)
}

// checkHeartbeat refuses the heartbeats that Kafka refuses. Unlike Kafka, it lets a static member leave without its instance id,
// because franz-go does that.
func checkHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest) error {
	blank := func(s *string) bool { return s != nil && strings.TrimSpace(*s) == "" }
	joins := req.MemberEpoch == group.JoinEpoch
	switch {
	case blank(&req.MemberID) && (req.Version >= 1 || !joins):
		return refusef(kerr.InvalidRequest, "the member id is empty")
	case blank(&req.Group):
		return refusef(kerr.InvalidRequest, "the group id is empty")
	case blank(req.InstanceID):
		return refusef(kerr.InvalidRequest, "the instance id is empty")
	case blank(req.RackID):
		return refusef(kerr.InvalidRequest, "the rack is empty")
	case req.MemberEpoch < group.StaticLeaveEpoch:
		return refusef(kerr.InvalidRequest, "%d is not a member epoch", req.MemberEpoch)
	case joins && req.RebalanceTimeoutMillis == -1 && req.Topics == nil:
		// librdkafka 2.14 can send this if it subscribes while it leaves. Kafka's INVALID_REQUEST is fatal to it.
		return refusef(kerr.FencedMemberEpoch, "the join has no rebalance timeout and no partitions; send all fields")
	case joins && (!isFull(req) || len(req.Topics) > 0):
		return refusef(kerr.InvalidRequest,
			"a join needs a rebalance timeout, topics or a regular expression, and an empty list of partitions")
	case !storable(req.Group, orEmpty(req.InstanceID), orEmpty(req.RackID)), !storable(req.SubscribedTopicNames...),
		joins && !storable(req.MemberID):
		return refusef(kerr.InvalidRequest, "a name or id is not UTF-8, or has more than %d bytes", maxName)
	case blank(req.ServerAssignor):
		return refusef(kerr.UnsupportedAssignor, "the name of the assignor is empty")
	}
	return nil
}

// checkRegexp bounds the memory and time that a regular expression takes. The coordinator reports syntax errors.
func checkRegexp(expr string) error {
	if len(expr) > maxRegexp {
		return refusef(kerr.InvalidRegularExpression, "the regular expression has more than %d bytes", maxRegexp)
	}
	if re, err := syntax.Parse(expr, syntax.Perl); err == nil && expandedSize(re) > maxRegexpSize {
		return refusef(kerr.InvalidRegularExpression, "the regular expression has too many repetitions or classes")
	}
	return nil
}

// expandedSize counts the operators, characters and ends of ranges in re, with counted repetitions written out.
func expandedSize(re *syntax.Regexp) int64 {
	n := int64(1 + len(re.Rune))
	for _, sub := range re.Sub {
		n += expandedSize(sub)
	}
	if re.Op == syntax.OpRepeat {
		n *= int64(max(re.Min, re.Max, 1))
	}
	return n
}

func (c *conn) heartbeatRequest(req *kmsg.ConsumerGroupHeartbeatRequest) group.HeartbeatRequest {
	r := group.HeartbeatRequest{
		Identity: memberOf(req.Group, req.MemberID, req.InstanceID, req.MemberEpoch),
		ClientID: c.memberName(), Host: c.clientHost, Rack: orEmpty(req.RackID),
		Topics: req.SubscribedTopicNames, Regexp: req.SubscribedTopicRegex, ServerAssignor: orEmpty(req.ServerAssignor),
		SessionTimeout: c.o.ConsumerSessionTimeout, MaxSize: maxGroupSize,
	}
	if ms := req.RebalanceTimeoutMillis; ms != -1 {
		r.RebalanceTimeout = cmp.Or(time.Duration(max(ms, 0))*time.Millisecond, r.SessionTimeout)
	}
	if req.Topics != nil {
		r.Owned = []kafka.TopicPartition{}
	}
	for _, owned := range req.Topics {
		if t := c.b.Catalog.TopicByID(owned.TopicID); t != nil { // a deleted topic has no owners
			for _, n := range owned.Partitions {
				r.Owned = append(r.Owned, kafka.TopicPartition{Topic: t.Name(), Partition: n})
			}
		}
	}
	return r
}

// assignmentOf groups sorted partitions by topic. It uses the topic ids that the group knows, since a topic may have been deleted
// and created again under the same name.
func assignmentOf(tps []kafka.TopicPartition, topics map[string]group.Topic) kmsg.Assignment {
	var ts []kmsg.AssignmentTopicPartition
	for i, tp := range tps {
		if i == 0 || tps[i-1].Topic != tp.Topic {
			ts = append(ts, kmsg.AssignmentTopicPartition{Topic: tp.Topic, TopicID: topics[tp.Topic].ID})
		}
		last := &ts[len(ts)-1]
		last.Partitions = append(last.Partitions, tp.Partition)
	}
	return kmsg.Assignment{TopicPartitions: ts}
}
