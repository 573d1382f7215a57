package broker

import (
	"slices"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Positions returns the partitions in which a group can be behind, with the offsets from which its lag counts. The metrics, Admin.Groups,
// Explain and the tools all go by it. It opens no log.
//
// A partition without an offset counts from its start. The exception is a group whose consumers only use Assign, since they may never
// read such a partition.
func (ga *GroupAdmin) Positions(d DescribedGroup) map[kafka.TopicPartition]int64 {
	positions := make(map[kafka.TopicPartition]int64, len(d.Offsets))
	if !ga.onlyAssigns(d) {
		for _, p := range ga.Uncommitted(d) {
			positions[p.tp] = 0
		}
	}
	for _, m := range d.Members {
		for _, tp := range MemberAssignment(d.Description, m) {
			positions[tp] = 0
		}
	}
	if d.ProtocolType == group.ConsumerProtocol && d.State != group.Stable { // during a rebalance, a partition may have no owner
		for name := range subscribedTopics(d.Description) {
			if t, err := ga.b.Catalog.Topic(name); err == nil {
				for _, p := range t.UsedPartitions() {
					positions[p.tp] = 0
				}
			}
		}
	}
	for _, o := range d.Offsets {
		positions[o.Partition.tp] = o.Offset.Offset
	}
	return positions
}

// onlyAssigns reports whether consumers have committed for a group since it was placed, without ever joining it.
func (ga *GroupAdmin) onlyAssigns(d DescribedGroup) bool {
	if d.ProtocolType == group.ConsumerProtocol {
		return false
	}
	sub := ga.subscription(d.Group)
	return selectionOf(sub).isEmpty() && slices.ContainsFunc(d.Offsets, func(o GroupOffset) bool { return o.Time > sub.PlacedAt })
}

// notePlacement lets onlyAssigns tell an operator's offsets from those of a consumer. Call it before the offsets are written. It reads
// only those that are replaced, so that the cost of a call does not grow with the group.
func (of *Offsets) notePlacement(name string, cs []Commit, now int64) error {
	var newest int64
	for _, c := range cs {
		replaced, _, err := of.b.meta.Offset(c.Partition.id, name)
		if err := ignoreDamage(err); err != nil {
			return err
		}
		newest = max(newest, replaced.Time)
	}
	return of.b.Subscriptions.update(name, func(sub *meta.Subscription) {
		if selectionOf(*sub).isEmpty() && newest <= sub.PlacedAt {
			sub.PlacedAt = max(sub.PlacedAt, now)
		}
	})
}
