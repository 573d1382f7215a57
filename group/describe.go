package group

import (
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
}

// MemberDescription is a snapshot of a member.
type MemberDescription struct {
	ID, InstanceID, ClientID, Host string
	Local                          bool
	Metadata, Assignment           []byte // read only
	Waiting                        bool   // it has joined, and waits for the others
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
		}
		return d, err
	}
	defer g.unlock()
	return g.describe(), nil
}

func (g *group) describe() Description {
	d := Description{
		Group: g.name, State: g.state, ProtocolType: g.protocolType, Protocol: g.protocol, Generation: g.generation,
		Leader:     g.leader,
		EmptySince: g.emptySince,
	}
	for _, m := range g.members {
		md := MemberDescription{
			ID: m.id, InstanceID: m.instance, ClientID: m.client, Host: m.host, Local: m.local, Assignment: m.assignment,
			Waiting: m.joining != nil,
		}
		if p := m.protocol(g.protocol); p != nil {
			md.Metadata = p.Metadata
		} else if len(m.protocols) > 0 { // before the first generation
			md.Metadata = m.protocols[0].Metadata
		}
		d.Members = append(d.Members, md)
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
