package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// joinRequest describes the member to its group; mu is held.
func (c *consumer) joinRequest(m *member) *kmsg.JoinGroupRequest {
	req := &kmsg.JoinGroupRequest{
		Group: c.config.Group, MemberID: m.id, InstanceID: nullable(c.config.InstanceID), ProtocolType: "consumer",
		SessionTimeoutMillis: millis(c.config.SessionTimeout), RebalanceTimeoutMillis: millis(c.config.MaxPollInterval),
	}
	for _, a := range c.config.Assignors {
		s := group.NewSubscription(toGroupAssignor(a), m.topics, m.assignment, m.generation)
		s.Owned = partitionsOf(c.mu.partitions)
		req.Protocols = append(req.Protocols, kmsg.JoinGroupRequestProtocol{Name: a.Name(), Metadata: s.Append(nil)})
	}
	return req
}

// join takes part in one rebalance, and leaves the result for a poll.
func (c *consumer) join(m *member, req *kmsg.JoinGroupRequest) {
	// The coordinator answers when the slowest member has polled.
	patient := new(*c.conn)
	patient.timeout = kafka.SaturatingAdd(c.config.MaxPollInterval, c.conn.timeout)
	var joined *kmsg.JoinGroupResponse
	err := query(m.ctx, patient, req, func(resp *kmsg.JoinGroupResponse) error {
		joined = resp
		if resp.ErrorCode != 0 && resp.ErrorCode != kerr.MemberIDRequired.Code {
			return codeError(resp.ErrorCode, req.Group, nil)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.changed.broadcast()
		m.id = resp.MemberID
		req.MemberID = resp.MemberID

		// MEMBER_ID_REQUIRED: the coordinator has given out an id, and wants the join again with it (KIP-394).
		if resp.ErrorCode != 0 {
			return errNotYet
		}
		return nil
	})

	var assignment []stream.TopicPartition
	var counts map[string]int32
	if err == nil {
		assignment, counts, err = c.syncGroup(m.ctx, patient, joined)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	m.joining = false
	m.lastHeard = time.Now()
	c.mu.changed.broadcast()
	if err == nil {
		m.generation = joined.Generation
		m.assignment = assignment
		m.counts = counts
		m.synced = true
		return
	}

	if joined != nil && joined.ErrorCode == 0 && errors.Is(err, kafka.ErrRebalance) {
		m.generation = joined.Generation // heartbeats and commits need it
	}
	if c.mu.member == m {
		c.handleGroupError(m, err)
	}
}

// syncGroup is the second half of a rebalance: the leader sends everyone's assignment, and each member receives its
// own. counts is nil except on the leader.
func (c *consumer) syncGroup(
	ctx context.Context, patient *conn, joined *kmsg.JoinGroupResponse,
) (assignment []stream.TopicPartition, counts map[string]int32, err error) {
	req := &kmsg.SyncGroupRequest{
		Group: c.config.Group, MemberID: joined.MemberID, Generation: joined.Generation,
		InstanceID: nullable(c.config.InstanceID), ProtocolType: new("consumer"), Protocol: joined.Protocol,
	}

	if joined.LeaderID == joined.MemberID {
		if counts, err = c.assign(ctx, joined, req); err != nil {
			return nil, nil, err
		}
	}
	err = query(ctx, patient, req, func(resp *kmsg.SyncGroupResponse) (err error) {
		if err = codeError(resp.ErrorCode, req.Group, nil); err == nil {
			assignment, err = group.ParseAssignment(resp.MemberAssignment)
		}
		return err
	})
	return assignment, counts, err
}

// assign adds all members' partitions to the leader's request. It returns the partition counts that it used.
func (c *consumer) assign(
	ctx context.Context, joined *kmsg.JoinGroupResponse, req *kmsg.SyncGroupRequest,
) (counts map[string]int32, err error) {
	var members []group.Member
	topics := []string{}
	for _, m := range joined.Members {
		s, _ := group.ParseSubscription(m.ProtocolMetadata) // such a member gets no partitions
		topics = append(topics, s.Topics...)
		members = append(members, group.Member{
			ID: m.MemberID, InstanceID: orEmpty(m.InstanceID),
			Topics: s.Topics, UserData: s.UserData, Owned: s.Owned, Generation: s.Generation,
		})
	}
	slices.Sort(topics)
	topics = slices.Compact(topics)

	// A static leader has restarted, and the group keeps its assignment (KIP-814).
	if joined.SkipAssignment {
		return c.assignedCounts(ctx, topics)
	}
	known, err := c.conn.metadata(ctx, topics)
	if err != nil {
		return nil, err
	}

	counts, existing := map[string]int32{}, map[string]int32{}
	for _, t := range topics {
		counts[t] = int32(len(known[t].leaders))
		if counts[t] > 0 {
			existing[t] = counts[t]
		}
	}

	// The error stands unless the assignor is found and returns.
	name := orEmpty(joined.Protocol)
	err = fmt.Errorf("%w: assignor %s is unknown or has panicked", kafka.ErrInconsistentProtocol, kafka.Printable(name))
	if i := slices.IndexFunc(c.config.Assignors, func(a stream.Assignor) bool { return a.Name() == name }); i >= 0 {
		c.client.callRecovering(func() {
			plan := group.Assign(toGroupAssignor(c.config.Assignors[i]), members, existing)
			for _, m := range members {
				req.GroupAssignment = append(req.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{
					MemberID: m.ID, MemberAssignment: group.AppendAssignment(nil, plan[m.ID]),
				})
			}
			err = nil
		})
	}
	return counts, err
}

// assignedCounts returns the partition counts in the assignment that a static leader finds after its restart. It thus
// notices partitions that were added while it was away.
func (c *consumer) assignedCounts(ctx context.Context, topics []string) (map[string]int32, error) {
	g, err := c.conn.describeGroup(ctx, c.config.Group)
	counts := map[string]int32{}
	for _, t := range topics {
		counts[t] = 0
	}
	for _, m := range g.Members {
		for _, tp := range m.Assignment {
			counts[tp.Topic] = max(counts[tp.Topic], tp.Partition+1)
		}
	}
	return counts, err
}

// toGroupAssignor converts a. The sticky assignors exchange user data, which stream.Assignor does not show.
func toGroupAssignor(a stream.Assignor) group.Assignor {
	switch a {
	case stream.StickyAssignor():
		return group.Sticky()
	case stream.CooperativeStickyAssignor():
		return group.CooperativeSticky()
	}
	return assignor{a}
}

// assignor adapts an application's assignor to package group.
type assignor struct{ stream.Assignor }

func (a assignor) Assign(members []group.Member, counts map[string]int32) map[string][]stream.TopicPartition {
	var public []stream.GroupMember
	for _, m := range members {
		public = append(public, stream.GroupMember(m))
	}
	return a.Assignor.Assign(public, counts)
}
