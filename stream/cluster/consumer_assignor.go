package cluster

import (
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// balancer implements kgo.GroupBalancer with one of the consumer's assignors, for the classic protocol.
type balancer struct {
	member   *member
	assignor stream.Assignor
}

func (b balancer) ProtocolName() string { return b.assignor.Name() }

func (b balancer) IsCooperative() bool { return !b.member.consumer.eager }

// JoinGroupMetadata is called just before each join.
func (b balancer) JoinGroupMetadata(topics []string, owned map[string][]int32, generation int32) []byte {
	m := b.member
	c := m.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	m.joining = true
	m.isRejoining = m.needsRejoin
	m.counts = nil

	// The cluster lacks KIP-848. franz-go would continue with its own assignor, which is not the configured one.
	if !m.classic {
		m.fallBack()
	}

	// franz-go leaves out the topics that do not exist. The leader watches for them, and Explain names them.
	for name, id := range m.topics {
		if id == noTopicID && !slices.Contains(topics, name) {
			topics = append(slices.Clip(topics), name)
		}
	}
	topics = slices.Sorted(slices.Values(topics))

	// A sticky assignor's user data names the last assignment, which an eager member has given up by now.
	s := group.NewSubscription(toGroupAssignor(b.assignor), topics, m.lastAssignment, generation)
	s.Owned = flatten(owned)
	if planner, ok := b.assignor.(group.Planner); ok {
		s.UserData = planner.Report()
	}
	return s.Append(nil)
}

func (b balancer) ParseSyncAssignment(encoded []byte) (map[string][]int32, error) {
	tps, userData, err := group.ParsePlanned(encoded)
	c := b.member.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	b.member.lastAssignment = tps
	if planner, ok := b.assignor.(group.Planner); ok && b.member.current() {
		planner.Follow(userData)
	}
	return byTopic(tps), err
}

func (b balancer) MemberBalancer(
	joined []kmsg.JoinGroupResponseMember,
) (kgo.GroupMemberBalancer, map[string]struct{}, error) {
	assigned, err := b.plan(joined)
	return assigned, nil, err
}

// plan computes the assignment on the leader. It reads the partition counts itself, because franz-go's may be old.
func (b balancer) plan(joined []kmsg.JoinGroupResponseMember) (plan, error) {
	var members []group.Member
	counts := map[string]int32{}
	for _, m := range joined {
		s, _ := group.ParseSubscription(m.ProtocolMetadata) // such a member gets no partitions
		members = append(members, group.Member{
			ID: m.MemberID, InstanceID: orEmpty(m.InstanceID),
			Topics: s.Topics, UserData: s.UserData, Owned: s.Owned, Generation: s.Generation,
		})
		for _, topic := range s.Topics {
			counts[topic] = 0
		}
	}

	assigned, err := b.keptPlan(counts)
	if err == nil && assigned == nil {
		assigned, err = b.newPlan(members, counts)
	}
	if err != nil {
		return nil, err
	}
	c := b.member.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	b.member.counts = counts
	return assigned, nil
}

// keptPlan returns the assignment that a static leader finds after its restart (KIP-814), or nil. It fills counts from
// that assignment, so that the leader notices partitions that were added while it was away.
func (b balancer) keptPlan(counts map[string]int32) (plan, error) {
	c := b.member.consumer
	if c.config.InstanceID == "" {
		return nil, nil
	}
	g, err := c.conn.describeGroup(b.member.ctx, c.config.Group)
	if err != nil || g.State != "Stable" {
		return nil, err
	}

	kept := plan{}
	for _, m := range g.Members {
		kept[m.MemberID] = group.AppendAssignment(nil, m.Assignment)
		for _, tp := range m.Assignment {
			counts[tp.Topic] = max(counts[tp.Topic], tp.Partition+1)
		}
	}
	return kept, nil
}

// newPlan runs the assignor, and fills counts.
func (b balancer) newPlan(members []group.Member, counts map[string]int32) (plan, error) {
	c := b.member.consumer
	known, err := c.conn.metadata(b.member.ctx, slices.AppendSeq([]string{}, maps.Keys(counts)))
	if err != nil {
		return nil, err
	}
	existing := map[string]int32{}
	for topic, t := range known {
		counts[topic] = int32(len(t.leaders))
		existing[topic] = counts[topic]
	}

	var assigned plan
	c.client.callRecovering(func() {
		result := group.Assign(toGroupAssignor(b.assignor), members, existing)
		var userData []byte
		if planner, ok := b.assignor.(group.Planner); ok {
			userData = planner.Plan(members)
		}
		assigned = plan{}
		for _, m := range members {
			assigned[m.ID] = group.AppendPlanned(nil, result[m.ID], userData)
		}
	})
	return assigned, nil
}

// plan holds each member's encoded assignment. It is nil if the assignor has panicked.
type plan map[string][]byte

var errAssignorPanicked = fmt.Errorf("%w: the assignor has panicked", kafka.ErrInconsistentProtocol)

// Balance implements kgo.GroupMemberBalancer. franz-go prefers BalanceOrError.
func (p plan) Balance(map[string]int32) kgo.IntoSyncAssignment { return p }

func (p plan) BalanceOrError(map[string]int32) (kgo.IntoSyncAssignment, error) {
	if p == nil {
		return nil, errAssignorPanicked
	}
	return p, nil
}

func (p plan) IntoSyncAssignment() (encoded []kmsg.SyncGroupRequestGroupAssignment) {
	for id, assignment := range p {
		encoded = append(encoded, kmsg.SyncGroupRequestGroupAssignment{MemberID: id, MemberAssignment: assignment})
	}
	return encoded
}

// attachPlanner lets an assignor that is a group.Planner ask for rebalances. It takes no lock.
func (m *member) attachPlanner() {
	for _, a := range m.consumer.config.Assignors {
		if planner, ok := a.(group.Planner); ok {
			planner.Attach(m.group.ForceRebalance)
		}
	}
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
