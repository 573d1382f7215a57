package group

import (
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Description is a snapshot of a group.
type Description struct {
	Group        string
	State        State
	ProtocolType string
	Protocol     string
	Generation   int32
	Leader       string
	EmptySince   int64 // ms, 0 while it has members
	Members      []MemberDescription

	Incremental bool             // it follows KIP-848, or did before it became empty
	TargetEpoch int32            // less than Generation while the new target has not been computed
	Assigning   string           // id of the member whose request runs an application's assignor
	Topics      map[string]Topic // the topics of the members' partitions; read only
}

// MemberDescription is a snapshot of a member.
type MemberDescription struct {
	ID, InstanceID, ClientID, Host string
	Local                          bool
	Metadata, Assignment           []byte // read only
	Waiting                        bool   // it has joined, and waits for the others
	Classic                        bool

	// In an incremental group:
	Epoch         int32
	Away          bool // a static member has closed, and may come back
	Rack, Regexp  string
	Topics        []string // those that it subscribes to by name
	Owned, Target []kafka.TopicPartition
	Surplus       map[kafka.TopicPartition]time.Time // the part of Owned that it has to give up, and since when
	Missing       map[kafka.TopicPartition]time.Time // the part of Target that it lacks, and since when
}

// Describe describes a group. The state is Dead if the group was never stored and has no members.
func (c *Coordinator) Describe(name string) (Description, error) {
	g, err := c.lockGroup(name, false)
	if err != nil {
		return Description{}, err
	}
	if g == nil {
		return c.describeStored(name)
	}
	defer g.unlock()
	if g.isUnused() {
		return c.describeStored(name)
	}
	return g.describe(), nil
}

// isUnused reports whether no member has ever asked to join. Such a group may be in memory only because a call, such as
// WithLock, is about to lock it.
func (g *group) isUnused() bool {
	return g.protocolType == "" && g.generation == 0 && len(g.members) == 0 && len(g.pendingIDs) == 0
}

// describeStored describes a group that is not in memory, and so has no members.
func (r *registry) describeStored(name string) (Description, error) {
	stored, ok, err := r.options.Store.Group(name)
	if !ok {
		return Description{Group: name, State: Dead}, err
	}
	return Description{
		Group: name, State: Empty, ProtocolType: stored.Type, Generation: stored.Generation,
		EmptySince: stored.EmptySince, Incremental: stored.Incremental, TargetEpoch: stored.Generation,
	}, err
}

func (g *group) describe() Description {
	d := Description{
		Group: g.name, State: g.state, ProtocolType: g.protocolType, Protocol: g.protocol, Generation: g.generation,
		Leader: g.leader, EmptySince: g.emptySince, Incremental: g.incremental, TargetEpoch: g.generation,
	}
	for _, m := range g.members {
		d.Members = append(d.Members, g.describeMember(m))
	}
	if !g.runsIncrementally() {
		return d
	}

	d.TargetEpoch = g.targetEpoch
	d.Topics = g.topics
	if g.assigning != nil {
		d.Assigning = g.assigning.caller.id
	}

	// An incremental group has no phases. Its state is derived from how far its members have got.
	switch {
	case g.needsTarget() || g.anyMember(func(m *member) bool { return m.surplus > 0 }):
		d.State = PreparingRebalance
	case g.anyMember(func(m *member) bool { return !m.atTarget() }):
		d.State = CompletingRebalance
	}
	return d
}

func (g *group) describeMember(m *member) MemberDescription {
	d := MemberDescription{
		ID: m.id, InstanceID: m.instanceID, ClientID: m.clientID, Host: m.host,
		Local: m.kind == kindLocal, Classic: m.kind == kindClassic, Waiting: m.waitingJoin != nil,
		Metadata: g.metadata(m, m.topics), Assignment: m.assignment,
	}
	if !g.incremental {
		return d
	}

	d.Epoch = m.epoch
	d.Away = m.away
	d.Rack = m.rack
	d.Regexp = m.regexp()
	d.Topics = slices.Clone(m.namedTopics)
	d.Owned = m.partitions(isOwned)
	d.Target = slices.Clone(m.target)
	d.Assignment = AppendAssignment(nil, d.Owned)
	d.Missing = maps.Clone(m.missing)
	d.Surplus = map[kafka.TopicPartition]time.Time{}
	for _, tp := range m.partitions(isSurplus) {
		d.Surplus[tp] = m.owned[tp].surplusSince
	}
	return d
}

// Names returns the groups that are stored or have members, unordered.
func (c *Coordinator) Names() ([]string, error) {
	stored, err := c.options.Store.Groups()
	if err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return nil, kafka.ErrClosed
	}

	var names []string
	for name := range stored {
		names = append(names, name)
	}
	for name := range c.mu.groups {
		if _, listed := stored[name]; !listed {
			names = append(names, name)
		}
	}
	return names, nil
}

// WithLock locks a group and calls fn with its description. Until fn returns, the group does not change and no commit
// starts. fn reports removed if it has deleted the stored state of the group, which must have no members.
//
// Errors: fn's, ErrClosed.
func (c *Coordinator) WithLock(name string, fn func(d Description) (removed bool, err error)) error {
	g, err := c.lockGroup(name, true)
	if err != nil {
		return err
	}
	defer g.unlock()
	defer g.evictIfEmpty()

	removed, err := fn(g.describe())
	if removed && err == nil {
		g.dirty = false // or the eviction would store the group again
	}
	return err
}
