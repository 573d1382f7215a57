package broker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/group"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// GroupAdmin describes consumer groups, and removes them and their offsets. Their state is in the store and the coordinator.
type GroupAdmin struct{ b *Broker }

// GroupOffset is a committed offset with its partition.
type GroupOffset struct {
	Partition *Partition
	meta.Offset
}

// DescribedGroup is a group and its offsets, by partition.
type DescribedGroup struct {
	group.Description
	Offsets []GroupOffset
}

// MemberAssignment returns a member's partitions, or nil if the group is not a consumer group.
func MemberAssignment(d group.Description, m group.MemberDescription) []kafka.TopicPartition {
	if d.ProtocolType != group.ConsumerProtocol {
		return nil
	}
	tps, _ := group.ParseAssignment(m.Assignment)
	return tps
}

// DescribeGroups describes the named groups. Without names it describes all that have members, stored state or offsets,
// sorted by name. A named group with none of these is kafka.ErrUnknownGroup. Offsets lost to damage are left out; a
// named group with nothing else left is kafka.ErrCorrupt.
func (ga *GroupAdmin) DescribeGroups(names ...string) ([]DescribedGroup, error) {
	return ga.describeGroups(names, false)
}

// DescribeGroupsOrDead describes the named groups, in that order. One that is unknown has the state Dead.
func (ga *GroupAdmin) DescribeGroupsOrDead(names []string) ([]DescribedGroup, error) {
	if len(names) == 0 {
		return nil, nil
	}
	return ga.describeGroups(names, true)
}

func (ga *GroupAdmin) describeGroups(names []string, keepDead bool) ([]DescribedGroup, error) {
	if err := ga.beginGroupRead(); err != nil {
		return nil, err
	}
	defer ga.b.endCall()
	offsets, err := ga.offsetsByGroup(names)
	if err != nil {
		return nil, err
	}
	all := len(names) == 0
	if all {
		if names, err = ga.b.groups.Names(); err != nil {
			return nil, err
		}
		names = slices.AppendSeq(names, maps.Keys(offsets))
		slices.Sort(names)
		names = slices.Compact(names)
	}
	out := make([]DescribedGroup, 0, len(names))
	for _, n := range names {
		d, err := ga.b.groups.Describe(n)
		if keepDead && (n == "" || (err == nil && d.State == group.Dead && len(offsets[n]) == 0)) {
			out = append(out, DescribedGroup{Group: n, State: group.Dead})
			continue
		}
		if err != nil {
			return nil, err
		}
		if d.State == group.Dead {
			if len(offsets[n]) == 0 {
				if all {
					continue // it has been deleted meanwhile
				}
				if err := ga.checkOffsets(n); err != nil {
					return nil, err
				}
				return nil, fmt.Errorf("%w: %s", kafka.ErrUnknownGroup, kafka.Printable(n))
			}
			d.State = group.Empty // offsets that were committed without a member
		}
		slices.SortFunc(offsets[n], func(x, y GroupOffset) int { return x.Partition.tp.Compare(y.Partition.tp) })
		out = append(out, DescribedGroup{d, offsets[n]})
	}
	return out, nil
}

// offsetsByGroup returns the committed offsets of the named groups; without names, of all.
func (ga *GroupAdmin) offsetsByGroup(names []string) (map[string][]GroupOffset, error) {
	offsets := map[string][]GroupOffset{}
	if len(names) == 0 {
		return offsets, ga.b.meta.Offsets(ga.collectOffsets(offsets))
	}
	for _, name := range names {
		found, err := ga.offsetsOf(name)
		if err != nil {
			return nil, err
		}
		offsets[name] = found
	}
	return offsets, nil
}

// collectOffsets returns a callback for meta that adds the offsets in live topics to byGroup.
func (ga *GroupAdmin) collectOffsets(byGroup map[string][]GroupOffset) func(meta.PartitionID, string, meta.Offset) error {
	return func(id meta.PartitionID, group string, o meta.Offset) error {
		if p := ga.b.Catalog.partition(id); p != nil {
			byGroup[group] = append(byGroup[group], GroupOffset{p, o.AsGiven()})
		}
		return nil
	}
}

// offsetsOf returns a group's committed offsets in live topics.
func (ga *GroupAdmin) offsetsOf(group string) ([]GroupOffset, error) {
	stored, err := ga.b.meta.OffsetsOf(group)
	var offsets []GroupOffset
	for _, o := range stored {
		if p := ga.b.Catalog.partition(o.Partition); p != nil {
			offsets = append(offsets, GroupOffset{p, o.Offset.AsGiven()})
		}
	}
	return offsets, err
}

// TopicOffsets returns the committed offsets in a topic, by group.
func (ga *GroupAdmin) TopicOffsets(t *Topic) (map[string][]GroupOffset, error) {
	if err := ga.beginGroupRead(); err != nil {
		return nil, err
	}
	defer ga.b.endCall()
	offsets := map[string][]GroupOffset{}
	return offsets, ga.b.meta.TopicOffsets(t.ID(), ga.collectOffsets(offsets))
}

// DescribeGroup describes one group, like DescribeGroups. It fails if the name belongs to a queue.
func (ga *GroupAdmin) DescribeGroup(name string) (d DescribedGroup, err error) {
	if err := ga.b.QueueAdmin.CheckNotQueue(name); err != nil {
		return d, err
	}
	ds, err := ga.DescribeGroups(name)
	if err == nil {
		d = ds[0]
	}
	return d, err
}

// beginGroupRead keeps the broker open until endCall, for a call that reads group data from meta. It returns kafka.ErrLocked if the
// broker has no metadata because another engine holds the directory.
func (ga *GroupAdmin) beginGroupRead() error {
	if err := ga.b.beginCall(); err != nil {
		return err
	}
	if ga.b.lockedByOther {
		ga.b.endCall()
		return fmt.Errorf("groups: %w", kafka.ErrLocked)
	}
	return nil
}

// DeleteGroup removes a group without members and all its offsets, durably. Errors: kafka.ErrUnknownGroup,
// ErrGroupNotEmpty.
func (ga *GroupAdmin) DeleteGroup(name string) error {
	if err := ga.b.beginWriteCall(); err != nil {
		return err
	}
	defer ga.b.endCall()
	return ga.b.groups.WithLock(name, func(d group.Description) (removed bool, err error) {
		if len(d.Members) > 0 {
			return false, fmt.Errorf("%w: %s", kafka.ErrGroupNotEmpty, kafka.Printable(name))
		}
		_, known, err := ga.b.meta.Group(name)
		if err != nil {
			return false, err
		}
		offsets, err := ga.b.meta.OffsetsOf(name)
		if err != nil {
			return false, err
		}
		batch := ga.b.meta.NewBatch()
		for _, o := range offsets {
			known = true
			batch.DeleteOffset(o.Partition, name)
		}
		for _, p := range ga.lostOffsets(name) {
			known = true
			batch.DeleteOffset(p.id, name)
		}
		if !known {
			return false, fmt.Errorf("%w: %s", kafka.ErrUnknownGroup, kafka.Printable(name))
		}
		batch.DeleteGroup(name)
		return true, batch.Commit(true)
	})
}

// SetOffsets commits offsets on behalf of an operator, for a group without members. If the group has members, it returns
// kafka.ErrGroupNotEmpty. Setting an unused partition to its start does not open the partition's log.
func (of *Offsets) SetOffsets(ctx context.Context, name string, cs []Commit) error {
	for i, c := range cs {
		plainStart := c.Offset == 0 && c.Metadata == "" && c.Log == nil && !c.External
		cs[i].needsNoLog = plainStart && c.Partition.t.UsedPartition(c.Partition.tp.Partition) == nil
	}
	return notEmpty(name, of.commitOffsets(ctx, group.Identity{Group: name, Generation: -1}, cs, true))
}

func notEmpty(name string, err error) error {
	if errors.Is(err, kafka.ErrUnknownMember) {
		return fmt.Errorf("%w: %s: %w", kafka.ErrGroupNotEmpty, kafka.Printable(name), err) // Kafka returns the latter
	}
	return err
}

// DeleteOffsets durably removes committed offsets. It returns kafka.ErrGroupSubscribed if a member subscribes to one of
// the topics.
func (ga *GroupAdmin) DeleteOffsets(name string, ps []*Partition) error {
	if _, err := ga.DescribeGroup(name); err != nil && !isMetaDamage(err) {
		return err
	}
	if err := ga.b.beginWriteCall(); err != nil {
		return err
	}
	defer ga.b.endCall()
	return ga.b.groups.WithLock(name, func(d group.Description) (removed bool, err error) {
		subscribed := subscribedTopics(d)
		batch := ga.b.meta.NewBatch()
		var topics []*Topic
		for _, p := range ps {
			if subscribed[p.tp.Topic] {
				return false, fmt.Errorf("%w: %s", kafka.ErrGroupSubscribed, p.tp)
			}
			batch.DeleteOffset(p.id, name)
			topics = append(topics, p.t)
		}
		if err := ga.b.Subscriptions.forget(name, topics); err != nil {
			return false, err
		}
		return false, batch.Commit(true)
	})
}

// subscribedTopics returns the topics that a consumer group's members subscribe to.
func subscribedTopics(d group.Description) map[string]bool {
	topics := map[string]bool{}
	for _, m := range d.Members {
		if s, err := group.ParseSubscription(m.Metadata); err == nil {
			for _, t := range s.Topics {
				topics[t] = true
			}
		}
	}
	return topics
}
