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
	TargetEpoch int32            // behind Generation while the target is missing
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
		r, ok, err := c.o.Store.Group(name)
		d := Description{Group: name, State: Dead}
		if ok {
			d = Description{Group: name, State: Empty, ProtocolType: r.Type, Generation: r.Generation, EmptySince: r.EmptySince}
			d.Incremental, d.TargetEpoch = r.Incremental, r.Generation
		}
		return d, err
	}
	defer g.unlock()
	return g.describe(), nil
}

func (g *group) describe() Description {
	d := Description{
		Group: g.name, State: g.state, ProtocolType: g.protocolType, Protocol: g.protocol, Generation: g.generation,
		Leader: g.leader, EmptySince: g.emptySince, Incremental: g.incremental, TargetEpoch: g.generation,
	}
	for _, m := range g.members {
		d.Members = append(d.Members, g.describeMember(m))
	}
	if !g.incremental || len(g.members) == 0 {
		return d
	}
	d.TargetEpoch, d.Topics = g.targetEpoch, g.topics
	if g.assigning != nil {
		d.Assigning = g.assigning.caller.id
	}
	switch {
	case g.needsTarget() || slices.ContainsFunc(g.members, func(m *member) bool { return m.surplus > 0 }):
		d.State = PreparingRebalance
	case slices.ContainsFunc(g.members, func(m *member) bool { return !m.atTarget() }):
		d.State = CompletingRebalance
	}
	return d
}

func (g *group) describeMember(m *member) MemberDescription {
	d := MemberDescription{
		ID: m.id, InstanceID: m.instance, ClientID: m.client, Host: m.host, Local: m.kind == kindLocal,
		Metadata: g.metadata(m, m.topics), Assignment: m.assignment, Waiting: m.joining != nil, Classic: m.kind == kindClassic,
	}
	if !g.incremental {
		return d
	}
	d.Epoch, d.Away, d.Rack, d.Regexp, d.Topics = m.epoch, m.away, m.rack, m.regexp(), slices.Clone(m.named)
	d.Owned, d.Target, d.Surplus = m.partitions(isHeld), slices.Clone(m.target), map[kafka.TopicPartition]time.Time{}
	d.Assignment, d.Missing = AppendAssignment(nil, d.Owned), maps.Clone(m.missing)
	for _, tp := range m.partitions(isSurplus) {
		d.Surplus[tp] = m.held[tp].due
	}
	return d
}

// Names returns the groups that are stored or have members, unordered.
func (c *Coordinator) Names() ([]string, error) {
	all, err := c.o.Store.Groups()
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return nil, kafka.ErrClosed
	}
	var names []string
	for n := range all {
		names = append(names, n)
	}
	for n := range c.mu.groups {
		if _, both := all[n]; !both {
			names = append(names, n)
		}
	}
	return names, nil
}

// Hold locks a group and calls fn with its description. Until fn returns, the group does not change and no commit
// starts. fn reports removed if it has deleted the stored state of the group, which must have no members.
//
// Errors: fn's, ErrClosed.
func (c *Coordinator) Hold(name string, fn func(d Description) (removed bool, err error)) error {
	g, err := c.lockGroup(name, true)
	if err != nil {
		return err
	}
	defer g.unlock()
	defer g.evictIfEmpty()
	removed, err := fn(g.describe())
	if removed && err == nil {
		g.dirty = false
	}
	return err
}
