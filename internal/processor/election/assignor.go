package election

import (
	"maps"
	"slices"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/spread"
	"github.com/runnelmq/runnel/stream"
)

// This file makes a Member the assignor of its consumer, which carries the reports and the plans of package spread.

var _ group.Planner = (*Member)(nil)

func (m *Member) Name() string      { return kafka.ShardsAssignor }
func (m *Member) Cooperative() bool { return true }

// Assign gives the owner of each shard the shard's partitions, in the topics that this owner reads.
func (m *Member) Assign(members []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition {
	var converted []group.Member
	for _, member := range members {
		converted = append(converted, group.Member(member))
	}
	plan, byInstance := m.makePlan(converted)
	assignment := map[string][]stream.TopicPartition{}
	for i, crew := range plan.Shards {
		owner := byInstance[plan.Instances[crew.Owner].ID]
		for _, topic := range owner.Topics {
			tps := m.shards[i].Shard.Partitions(topic, int(partitions[topic]))
			assignment[owner.ID] = append(assignment[owner.ID], tps...)
		}
	}
	return assignment
}

func (m *Member) Plan(members []group.Member) []byte {
	plan, _ := m.makePlan(members)
	return plan.Encode()
}

// makePlan leaves out a member without a report. If an instance has joined again while the group still has its old member, only one of
// the two counts, until the old one's session ends.
func (m *Member) makePlan(members []group.Member) (_ spread.Plan, byInstance map[string]group.Member) {
	byInstance = map[string]group.Member{}
	reports := map[string]spread.Member{}
	for _, member := range members {
		if r, err := spread.ParseReport(member.UserData); err == nil && member.ID > byInstance[r.ID].ID {
			byInstance[r.ID] = member
			reports[r.ID] = spread.Member{Report: r, Generation: member.Generation}
		}
	}
	return spread.Make(slices.Collect(maps.Values(reports)), len(m.shards)), byInstance
}

func (m *Member) Attach(rebalance func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.rebalance = rebalance
}

func (m *Member) Report() []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	report, _ := m.survey()
	m.mu.reported = report.Warm
	return report.Encode()
}

// Follow keeps the last plan if the new one is of no use. An engine can also show a new member a plan from before its join.
func (m *Member) Follow(encoded []byte) {
	if len(encoded) == 0 {
		return
	}
	plan, err := spread.ParsePlan(encoded, len(m.shards))
	m.host.Monitor.SetGroupFailure(err)
	if plan.IndexOf(m.self.ID) != spread.NoInstance {
		m.change(func() {
			m.mu.plan = plan
			m.mu.resigned = nil
		})
	}
}
