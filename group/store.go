package group

import (
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// epochReserve is how many epochs one write sets aside, so that transient members come and go without the disk. A
// crash skips those that are left.
const epochReserve = 256

// lastEpoch is where a stored group starts over, because clients take a negative epoch for a leave.
const lastEpoch = math.MaxInt32 - 1<<20

// isTransient reports whether the member ends with this process. Such a member is not stored.
func (m *member) isTransient() bool { return m.kind == kindLocal && m.instance == "" }

// touch notes that a member has changed.
func (g *group) touch(m *member) { g.dirty = g.dirty || !m.isTransient() }

// saveIfDue saves an incremental group if a stored member has changed, or if a restart could repeat its epoch.
func (g *group) saveIfDue() error {
	if !g.dirty && g.generation <= g.reserved {
		return nil
	}
	return g.save(true)
}

// trySave is saveIfDue for changes that no response reveals yet. The next heartbeat tries again.
func (g *group) trySave() {
	if err := g.saveIfDue(); err != nil {
		g.c.o.Logger.Warn("cannot save consumer group state", "group", g.name, "error", err)
	}
}

// save writes the group to the store, durably if sync is set.
func (g *group) save(sync bool) error {
	r := meta.Group{
		Type: g.protocolType, Protocol: g.protocol, Generation: g.generation, Leader: g.leader, EmptySince: g.emptySince,
		Incremental: g.incremental,
	}
	for _, m := range g.members {
		if m.isTransient() {
			r.Reserved = g.generation + epochReserve
			continue
		}
		r.Members = append(r.Members, g.storedMember(m))
		r.Unsettled = r.Unsettled || g.incremental && (!m.atTarget() || g.needsTarget() || len(g.loans) > 0)
	}
	b := g.c.o.Store.NewBatch()
	if err := b.SetGroup(g.name, r); err != nil {
		return err
	}
	if err := b.Commit(sync); err != nil {
		return err
	}
	g.dirty, g.reserved = false, max(r.Generation, r.Reserved)
	return nil
}

func (g *group) storedMember(m *member) meta.GroupMember {
	w := meta.GroupMember{
		ID: m.id, InstanceID: m.instance, ClientID: m.client, Host: m.host, Local: m.kind == kindLocal,
		RebalanceTimeout: m.rebalanceTimeout.Milliseconds(), SessionTimeout: m.sessionTimeout.Milliseconds(),
		Metadata: g.metadata(m, m.named), Assignment: m.assignment,
	}
	if !g.incremental {
		return w
	}
	w.Classic, w.Away, w.Epoch, w.Seen, w.Regexp = m.kind == kindClassic, m.away, m.epoch, m.seen, m.regexp()
	w.Assignment = AppendAssignment(nil, m.usable())
	if tps := m.partitions(isRevoking); len(tps) > 0 {
		w.Revoking = AppendAssignment(nil, tps)
	}
	for _, p := range m.protocols {
		w.Protocols = append(w.Protocols, []byte(p.Name))
	}
	return w
}

// metadata returns what a classic member has joined with. For another member it encodes a subscription to topics.
func (g *group) metadata(m *member, topics []string) []byte {
	if m.kind != kindClassic {
		return (&Subscription{Topics: topics, Generation: -1, Rack: m.rack}).Append(nil)
	}
	if p := m.protocol(g.protocol); p != nil && !g.incremental {
		return p.Metadata
	}
	return m.protocols[0].Metadata
}

// load initializes the group from its stored record. Members have their session timeout to come back. Local members of
// earlier releases used the classic protocol; their groups become incremental.
func (g *group) load(r meta.Group) {
	g.protocolType, g.protocol, g.leader, g.emptySince = r.Type, r.Protocol, r.Leader, r.EmptySince
	g.generation, g.incremental = max(r.Generation, r.Reserved), r.Incremental
	if g.generation < 0 || g.generation > lastEpoch {
		g.generation = 0
	}
	g.reserved = g.generation
	shrunk := r.Reserved > 0
	revoking := map[*member][]byte{}
	for _, w := range r.Members {
		m := g.loadMember(&r, w)
		if m.isTransient() || m.id == "" || g.byID(m.id) != nil || g.byInstance(m.instance) != nil {
			shrunk = true
		} else {
			g.add(m)
			g.state, revoking[m] = Stable, w.Revoking
			g.incremental = g.incremental || w.Local
			g.renewSession(m)
		}
	}
	switch {
	case g.incremental && len(g.members) > 0:
		g.adoptAssignments(func(m *member) []kafka.TopicPartition {
			if !r.Incremental {
				return g.unassignedClaims(m)
			}
			tps, _ := ParseAssignment(revoking[m])
			return tps
		})
		if shrunk || r.Unsettled {
			g.outdateTarget()
		}
	case shrunk && len(g.members) == 0:
		g.setEmpty()
	case shrunk:
		g.prepareRebalance()
	}
}

func (g *group) loadMember(r *meta.Group, w meta.GroupMember) *member {
	m := g.newMember(w.ID, w.InstanceID)
	m.client, m.host, m.assignment, m.synced, m.away = w.ClientID, w.Host, w.Assignment, true, w.Local
	m.rebalanceTimeout = time.Duration(w.RebalanceTimeout) * time.Millisecond
	m.sessionTimeout = time.Duration(w.SessionTimeout) * time.Millisecond
	m.epoch, m.seen = r.Generation, r.Generation
	if r.Incremental {
		m.epoch, m.seen, m.untold = w.Epoch, w.Seen, true // its last response may be lost
	}
	m.epoch = min(m.epoch, g.generation)
	m.seen = min(m.seen, m.epoch)
	if w.Local {
		m.kind = kindLocal
	} else if r.Incremental && !w.Classic {
		m.kind, m.away = kindRemote, w.Away
	}
	for _, name := range w.Protocols {
		m.protocols = append(m.protocols, Protocol{string(name), w.Metadata})
	}
	if len(m.protocols) == 0 && m.kind != kindRemote {
		m.protocols = []Protocol{{r.Protocol, w.Metadata}}
	}
	// What does not parse subscribes to nothing, until the member joins again.
	s, _ := ParseSubscription(w.Metadata)
	m.pattern, _ = compilePattern(w.Regexp)
	m.named, m.rack = sortedSet(s.Topics), s.Rack
	since := map[string]int64{}
	for _, t := range m.named {
		since[t] = g.c.o.Topics.Changes()
	}
	g.mergeSince(since)
	return m
}

// evictIfEmpty saves an empty group without pending members and drops it from memory.
func (g *group) evictIfEmpty() {
	if g.evicted || g.state != Empty || len(g.members) > 0 || len(g.pending) > 0 {
		return
	}
	if g.dirty {
		// Sync before evicting. If a store failure lost this write, the group would be read back with members that are
		// gone. Startup needs no sync: the next start would remove the same members and reach the same generation.
		if err := g.save(!g.c.opening.Load()); err != nil {
			// it stays in memory, so that no generation is used twice
			g.c.o.Logger.Warn("cannot save consumer group state", "group", g.name, "error", err)
			return
		}
	}
	g.c.evict(g)
}
