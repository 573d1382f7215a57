package group

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Computing a target and saving a group each take time proportional to the group's size. A small group pays that for each change, and
// so can answer a join with the member's partitions. In a large group, n joins would then take n² steps.

// largeGroup is the number of members from which a group postpones targets and amends its stored state.
const largeGroup = 128

// targetPause, multiplied by the number of members, is the least time between two targets of a large group. So computing targets takes
// the same share of the time at any size. Kafka waits a second (group.consumer.assignment.interval.ms).
const targetPause = time.Millisecond

func (g *group) isLarge() bool { return len(g.members) >= g.registry.largeFrom }

// postponeTarget reports whether it is too early to compute the next target, and sets a timer for it if one is needed. Meanwhile
// members keep the old target, and new members have no partitions.
func (g *group) postponeTarget() bool {
	if !g.isLarge() {
		return false
	}
	left := time.Duration(len(g.members))*targetPause - time.Since(g.targetTime)
	if left <= 0 {
		return false
	}

	if g.options.Topics.Changes() != g.topicChanges { // the partitions of a deleted topic do not wait
		g.refreshTopics()
	}
	if g.needsTarget() {
		g.targetTimer.set(left)
	}
	return true
}

// onTargetDue computes a postponed target.
func (g *group) onTargetDue() {
	if g.runsIncrementally() {
		_ = g.updateTarget(nil) // without a caller there is no error
		g.trySave()
	}
}

// amendments tracks how a group differs from its last full save. An amendment is a write of a single member.
type amendments struct {
	savedHeader  header              // as it was saved then
	amendable    bool                // single members may be written; see meta.Group
	changedIDs   map[string]struct{} // members that have changed or gone, which the store does not know yet
	amendedCount int                 // members written since then
}

func newAmendments(saved header, amendable bool) amendments {
	a := amendments{savedHeader: saved, amendable: amendable}
	if amendable {
		a.changedIDs = map[string]struct{}{}
	}
	return a
}

// canAmend reports whether it is enough to write the changed members. Once the amendments outnumber the members, a
// write of the whole group costs no more than they did, and replaces them.
func (g *group) canAmend() bool {
	return g.amendedCount+len(g.changedIDs) <= len(g.members) && g.header() == g.savedHeader
}

// amend durably writes the changed members.
func (g *group) amend() error {
	batch := g.options.Store.NewBatch()
	for id := range g.changedIDs {
		var stored *meta.GroupMember // nil: the member has gone
		if m := g.byID(id); m != nil && !m.isTransient() {
			stored = new(g.storedMember(m))
		}
		if err := batch.AmendGroup(g.name, id, stored); err != nil {
			return err
		}
	}
	if err := batch.Commit(true); err != nil {
		return err
	}

	g.amendedCount += len(g.changedIDs)
	g.changedIDs = map[string]struct{}{}
	return nil
}

// SaveAmended durably writes in full each group that is saved by amendments. Call it before lost keys of the store are given up, since
// nothing shows afterwards that an amendment is missing.
func (c *Coordinator) SaveAmended() error {
	c.mu.Lock()
	groups := slices.Collect(maps.Values(c.mu.groups))
	c.mu.Unlock()

	var errs []error
	for _, g := range groups {
		g.mu.Lock()
		if !g.evicted && g.amendable {
			errs = append(errs, g.saveSettled())
		}
		g.unlock()
	}
	return errors.Join(errs...)
}

// saveSettled saves the group. A classic one in a rebalance has no assignment to save, so it is stored without members.
func (g *group) saveSettled() error {
	if g.incremental || g.state == Stable {
		return g.save(true)
	}

	empty := meta.Group{Type: g.protocolType, Generation: g.generation, Reserved: g.generation}
	batch := g.options.Store.NewBatch()
	if err := batch.SetGroup(g.name, empty); err != nil {
		return err
	}
	return batch.Commit(true)
}
