package group

import (
	"cmp"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Identity identifies the sender of a request.
type Identity struct {
	Group      string
	MemberID   string
	InstanceID string // optional
	Generation int32  // or the member epoch
}

// Fence calls fn if the member may commit in tps now. The group stays locked until fn returns. A caller with no member
// id and generation -1 may commit only to a group without members.
//
// In a classic group a member may commit until the next generation starts. In an incremental group it may commit in a
// partition until it has given it up, with any epoch since it got it.
//
// Errors: fn's; kafka.ErrUnknownMember, ErrIllegalGeneration, ErrFencedInstance, ErrRebalance (the next generation has
// started but has no assignment yet), ErrClosed. An external member that sends ConsumerHeartbeat gets ErrStaleEpoch in
// place of ErrIllegalGeneration.
func (c *Coordinator) Fence(id Identity, tps []kafka.TopicPartition, fn func() error) error {
	return c.fence(id, tps, false, fn)
}

// FenceRemoteTxn calls fn if an external producer may add offsets in tps to its transaction. It works like Fence, with Kafka's weaker
// checks:
//   - The generation need not have its assignment yet.
//   - A caller without a member id may commit even if the group has members, because older clients cannot send an id (KIP-447).
//   - An empty group accepts generation -1 under any member id, because librdkafka has an id even if it never joins (KIP-848).
//
// FenceRemoteTxn never returns ErrStaleEpoch.
func (c *Coordinator) FenceRemoteTxn(id Identity, tps []kafka.TopicPartition, fn func() error) error {
	return c.fence(id, tps, true, fn)
}

func (c *Coordinator) fence(id Identity, tps []kafka.TopicPartition, externalTxn bool, fn func() error) error {
	// An outsider commits without being a member, as a consumer that assigns its own partitions does.
	outsider := id.Generation < 0 && (id.MemberID == "" || externalTxn)
	g, err := c.lockGroup(id.Group, outsider)
	if g == nil {
		return cmp.Or(err, unknownMember(id.MemberID))
	}
	defer g.unlock()

	hasMembers := len(g.members) > 0
	if hasMembers && id.MemberID != "" {
		outsider = false // its id is checked like any member's
	}
	mayBypassMembers := externalTxn && id.InstanceID == ""
	switch {
	case outsider && hasMembers && !mayBypassMembers:
		return fmt.Errorf("%w: the group has members, and the caller is not one of them", kafka.ErrUnknownMember)
	case outsider:
		defer g.evictIfEmpty()
		err = g.checkName()
	case g.incremental:
		err = g.checkOwner(id, tps, externalTxn)
	default:
		err = g.checkClassicCommit(id, externalTxn)
	}
	if err != nil {
		return err
	}
	return fn()
}

// checkClassicCommit checks a commit in a classic group. As in Kafka, a commit also counts as a heartbeat.
func (g *group) checkClassicCommit(id Identity, externalTxn bool) error {
	m, err := g.validateMember(id)
	if err != nil {
		return err
	}
	if g.state == CompletingRebalance && !externalTxn {
		return kafka.ErrRebalance
	}
	g.renewSession(m)
	return nil
}

// checkOwner checks a commit in an incremental group. Kafka lets a member commit in any partition, and some programs do.
// So an external member may also commit where no other member is or will be the owner.
func (g *group) checkOwner(id Identity, tps []kafka.TopicPartition, externalTxn bool) error {
	m, err := g.identify(id)
	if err != nil {
		return err
	}
	if sabotage.On(sabotage.AnyGeneration) {
		return nil
	}
	if m.away {
		return unknownMember(id.MemberID)
	}

	stale := kafka.ErrIllegalGeneration
	if m.kind == kindExternal && !externalTxn {
		stale = kafka.ErrStaleEpoch
	}
	if id.Generation > m.epoch || id.Generation < JoinEpoch {
		return fmt.Errorf("%w: %d, the member is in epoch %d", stale, id.Generation, m.epoch)
	}

	for _, tp := range tps {
		if h := m.owned[tp]; h != nil && id.Generation >= h.epoch {
			continue
		}
		if !g.mayCommitUnowned(m, id.Generation, tp) {
			return fmt.Errorf("%w: the member has not owned %s since epoch %d", stale, tp, id.Generation)
		}
	}
	return nil
}

// mayCommitUnowned reports whether m may commit in tp although it has not owned it since epoch.
func (g *group) mayCommitUnowned(m *member, epoch int32, tp kafka.TopicPartition) bool {
	if m.kind == kindLocal || epoch < m.seenEpoch || len(g.owners[tp]) > 0 {
		return false
	}
	return !g.anyMember(func(other *member) bool { return other != m && other.targets(tp) })
}

// CheckReader checks a member that asks for committed offsets (OffsetFetch). Only an incremental group with members
// refuses it.
//
// Errors: kafka.ErrUnknownMember, ErrStaleEpoch (never for a classic member), ErrInvalidGroup, ErrClosed.
func (c *Coordinator) CheckReader(id Identity) error {
	g, err := c.lockGroup(id.Group, false)
	if g == nil {
		return err
	}
	defer g.unlock()

	if !g.runsIncrementally() {
		return nil
	}
	m, err := g.identify(id)
	if err != nil {
		return err
	}
	if m.kind != kindClassic && (m.away || !m.mayBeInEpoch(id.Generation)) {
		return fmt.Errorf("%w: %d, the member is in epoch %d", kafka.ErrStaleEpoch, id.Generation, m.epoch)
	}
	return nil
}

// JoinedIn returns the value that Options.LeaderEpoch had when a member joined, or when its instance took over. The member has read
// nothing for the group before that epoch.
//
// Errors: kafka.ErrUnknownMember, ErrFencedInstance, ErrInvalidGroup, ErrClosed.
func (c *Coordinator) JoinedIn(id Identity) (leaderEpoch int32, err error) {
	g, err := c.lockGroup(id.Group, false)
	if g == nil {
		return 0, cmp.Or(err, unknownMember(id.MemberID))
	}
	defer g.unlock()

	m, err := g.identify(id)
	if err != nil {
		return 0, err
	}
	return m.joinedIn, nil
}

// identify returns the sender of a request. A static member whose instance id has passed to another member id is fenced.
func (g *group) identify(id Identity) (*member, error) {
	if static := g.byInstance(id.InstanceID); static != nil && static.id != id.MemberID {
		return nil, fencedInstance(id.InstanceID)
	}
	m := g.byID(id.MemberID)
	if m == nil || !m.matchesInstance(id.InstanceID) {
		return nil, unknownMember(id.MemberID)
	}
	return m, nil
}

// validateMember identifies a classic member and checks its generation.
func (g *group) validateMember(id Identity) (*member, error) {
	m, err := g.identify(id)
	if err != nil {
		return nil, err
	}
	if m.kind != kindClassic {
		return nil, unknownMember(id.MemberID)
	}

	current := id.Generation == g.generation && !m.isNew
	if g.incremental {
		current = m.mayBeInEpoch(id.Generation)
	}
	if sabotage.On(sabotage.AnyGeneration) {
		current = true
	}
	if !current {
		return nil, fmt.Errorf("%w: %d, the group is in generation %d",
			kafka.ErrIllegalGeneration, id.Generation, g.generation)
	}
	return m, nil
}

// fenceInstance tells the current instance of a static member that another one takes its place, with a new id.
func (g *group) fenceInstance(m *member, newID string) {
	g.failJoin(m, fencedInstance(m.instanceID))
	g.answerSync(m, Synced{Err: fencedInstance(m.instanceID)})
	g.notify(m)
	g.markChanged(m) // under its old id

	delete(g.membersByID, m.id)
	m.id = newID
	g.membersByID[newID] = m
	m.joinedIn = g.options.LeaderEpoch()
}

func fencedInstance(instance string) error {
	return fmt.Errorf("%w: %w: %s", kafka.ErrFencedInstance, kafka.ErrFenced, kafka.Printable(instance))
}

func unknownMember(id string) error {
	return fmt.Errorf("%w: %s", kafka.ErrUnknownMember, kafka.Printable(id))
}
