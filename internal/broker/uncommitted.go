package broker

import (
	"slices"

	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Uncommitted returns, in order, the partitions in which a group without members has records to read but no offset. It looks at the
// topics in which the group has offsets, and at those of its last subscription. It opens no log. For a group with members it returns
// nil, since their assignments cover such partitions.
func (ga *GroupAdmin) Uncommitted(d DescribedGroup) (ps []*Partition) {
	if len(d.Members) > 0 {
		return nil
	}
	topics, committed := map[*Topic]bool{}, map[*Partition]bool{}
	for _, t := range ga.lastTopics(d.Group) {
		topics[t] = true
	}
	for _, o := range d.Offsets {
		topics[o.Partition.t] = true
		committed[o.Partition] = true
	}
	for t := range topics {
		for _, p := range t.UsedPartitions() {
			if committed[p] {
				continue
			}
			if records, _, err := t.EstimateLag(p.tp.Partition, 0); records > 0 || err != nil {
				ps = append(ps, p)
			}
		}
	}
	slices.SortFunc(ps, func(x, y *Partition) int { return x.tp.Compare(y.tp) })
	return ps
}

// lastTopics returns the existing topics of a group's stored subscription, except those whose offsets have been removed since.
func (ga *GroupAdmin) lastTopics(group string) []*Topic {
	sub := ga.subscription(group)
	return slices.DeleteFunc(ga.b.Subscriptions.selectTopics(selectionOf(sub)), func(t *Topic) bool { return sub.Removed[t.ID()] })
}

// subscription returns a group's stored subscription, which is empty if it cannot be read.
func (ga *GroupAdmin) subscription(group string) meta.Subscription {
	if ga.beginGroupRead() != nil {
		return meta.Subscription{}
	}
	defer ga.b.endCall()
	sub, _ := ga.b.meta.Subscription(group) // the store reports its own failure
	return sub
}
