package broker

import (
	"cmp"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/meta"
)

// If a group has no stored subscription, only the times of its commits can tell which partitions have been added since it last ran.

// OldestCommits returns, for each topic in which a group has offsets, the time in ms of the oldest commit. For an offset that
// SetOffsets has written, it uses the time of the commits from before that call.
func (of *Offsets) OldestCommits(group string) (map[meta.TopicID]int64, error) {
	if err := of.b.GroupAdmin.beginGroupRead(); err != nil {
		return nil, err
	}
	defer of.b.endCall()
	return of.oldestCommits(group)
}

func (of *Offsets) oldestCommits(group string) (map[meta.TopicID]int64, error) {
	offsets, offsetsErr := of.b.meta.OffsetsOf(group)
	oldest := map[meta.TopicID]int64{}
	for _, o := range offsets {
		if at, ok := oldest[o.Partition.Topic]; !ok || o.Time < at {
			oldest[o.Partition.Topic] = o.Time
		}
	}
	sub, err := of.b.meta.Subscription(group)
	for id, reset := range sub.Resets {
		if at, ok := oldest[id]; ok && at <= reset.Time {
			oldest[id] = min(at, reset.Committed)
		}
	}
	return oldest, cmp.Or(offsetsErr, err)
}

// keepCommitTimes stores the time of the group's oldest commit in each topic of cs, before SetOffsets overwrites the commits at the
// time now. It does so only for topics that have gained partitions since that commit. The caller has called beginWriteCall.
func (of *Offsets) keepCommitTimes(group string, cs []Commit, now int64) error {
	if !slices.ContainsFunc(cs, func(c Commit) bool { return len(*c.Partition.t.additions.Load()) > 0 }) {
		return nil
	}
	oldest, err := of.oldestCommits(group)
	if err := ignoreDamage(err); err != nil {
		return err
	}
	return of.b.Subscriptions.update(group, func(sub *meta.Subscription) {
		for _, c := range cs {
			t := c.Partition.t
			committedAt, hasCommitted := oldest[t.ID()]
			isLater := func(addition meta.Addition) bool { return committedAt <= addition.Time }
			if hasCommitted && slices.ContainsFunc(*t.additions.Load(), isLater) {
				sub.Resets[t.ID()] = meta.Reset{Time: now, Committed: committedAt}
			}
		}
	})
}
