package group

import (
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// This file keeps groups over a restart. It stores every member that can outlive the process: external members, classic
// ones, and static local ones, which come back under their instance id.

// epochReserve is how many epochs one write reserves, so that transient members can join and leave without a write to the disk. After a
// crash, the unused epochs are skipped.
const epochReserve = 256

// lastEpoch is the epoch above which a group starts over at 0 when it is loaded. An overflow must be avoided, because clients treat a
// negative epoch as a leave.
const lastEpoch = math.MaxInt32 - 1<<20

// isTransient reports whether the member ends with this process: it is local and not static. Such a member is not stored.
func (m *member) isTransient() bool { return m.kind == kindLocal && !m.isStatic() }

// markChanged notes for the next save that a member has changed, or is about to go.
func (g *group) markChanged(m *member) {
	switch {
	case m.isTransient(): // the store does not know it
	case g.amendable:
		g.changedIDs[m.id] = struct{}{}
	default:
		g.dirty = true
	}
}

// saveIfDue saves a group if a stored member has changed, or if a restart could repeat its epoch.
func (g *group) saveIfDue() error {
	switch {
	case g.dirty || g.generation > g.reservedEpoch:
		return g.save(true)
	case len(g.changedIDs) == 0:
		return nil
	case g.canAmend():
		return g.amend()
	}
	return g.save(true)
}

// trySave saves the group if that is due, and only logs a failure. Use it for changes that no response reveals yet. The next heartbeat
// tries again.
func (g *group) trySave() {
	if err := g.saveIfDue(); err != nil {
		g.options.Logger.Warn("cannot save consumer group state", "group", g.name, "error", err)
	}
}

// header is what the store keeps of a group beside its members.
type header struct {
	protocol, leader string
	generation       int32
	incremental      bool
	transient        bool // it has transient members
	unsettled        bool // see meta.Group
}

// header returns the header that a save would write now.
func (g *group) header() header {
	h := header{protocol: g.protocol, leader: g.leader, generation: g.generation, incremental: g.incremental}
	if !g.incremental {
		return h
	}

	moving := g.needsTarget() || len(g.reassigned) > 0
	for _, m := range g.members {
		if m.isTransient() {
			h.transient = true
		} else if !h.unsettled {
			h.unsettled = moving || !m.atTarget()
		}
	}
	return h
}

// save writes the whole group to the store, durably if sync is set.
func (g *group) save(sync bool) error {
	head := g.header()
	stored := meta.Group{
		Type: g.protocolType, Protocol: head.protocol, Generation: head.generation, Leader: head.leader,
		EmptySince: g.emptySince, Incremental: head.incremental, Unsettled: head.unsettled,
	}
	if head.transient {
		stored.Reserved = g.generation + epochReserve
	}
	for _, m := range g.members {
		if !m.isTransient() {
			stored.Members = append(stored.Members, g.storedMember(m))
		}
	}
	stored.Amendable = len(stored.Members) > 0 && g.isLarge()

	batch := g.options.Store.NewBatch()
	if g.amendable && !stored.Amendable {
		batch.DropAmendments(g.name)
	}
	if err := batch.SetGroup(g.name, stored); err != nil {
		return err
	}
	if err := batch.Commit(sync); err != nil {
		g.savedHeader.generation = -1 // the outcome may be unknown, so there is nothing to amend
		return err
	}

	g.dirty = false
	g.reservedEpoch = max(stored.Generation, stored.Reserved)
	g.amendments = newAmendments(head, stored.Amendable)
	return nil
}

// storedMember returns what the store keeps of m. loadMember is its inverse.
func (g *group) storedMember(m *member) meta.GroupMember {
	stored := meta.GroupMember{
		ID: m.id, InstanceID: m.instanceID, ClientID: m.clientID, Host: m.host, Local: m.kind == kindLocal,
		RebalanceTimeout: m.rebalanceTimeout.Milliseconds(), SessionTimeout: m.sessionTimeout.Milliseconds(),
		Metadata: g.metadata(m, m.namedTopics), Assignment: m.assignment, Incarnation: m.joinedIn,
	}
	if !g.incremental {
		return stored
	}

	stored.Classic = m.kind == kindClassic
	stored.Away = m.away
	stored.Epoch = m.epoch
	stored.Seen = m.seenEpoch
	stored.Regexp = m.regexp()
	stored.Assignment = AppendAssignment(nil, m.usable())
	if tps := m.partitions(isRevoking); len(tps) > 0 {
		stored.Revoking = AppendAssignment(nil, tps)
	}
	for _, p := range m.protocols {
		stored.Protocols = append(stored.Protocols, []byte(p.Name))
	}
	return stored
}

// metadata returns what a classic member has joined with. For another member it encodes a subscription to topics.
func (g *group) metadata(m *member, topics []string) []byte {
	if m.kind != kindClassic {
		subscription := Subscription{Topics: topics, Generation: -1, Rack: m.rack}
		return subscription.Append(nil)
	}
	if p := m.protocol(g.protocol); p != nil && !g.incremental {
		return p.Metadata
	}
	return m.protocols[0].Metadata
}

// load initializes the group from its stored record. Members have their session timeout to come back. Until then a
// static local member is away, and keeps its partitions. Local members of earlier versions used the classic protocol;
// their groups become incremental.
func (g *group) load(stored meta.Group) {
	g.protocolType = stored.Type
	g.protocol = stored.Protocol
	g.leader = stored.Leader
	g.emptySince = stored.EmptySince
	g.incremental = stored.Incremental
	g.generation = max(stored.Generation, stored.Reserved)
	if g.generation < 0 || g.generation > lastEpoch {
		g.generation = 0
	}
	g.reservedEpoch = g.generation
	g.amendments = newAmendments(header{generation: -1}, stored.Amendable) // the first save is of the whole group

	lostMembers := stored.Reserved > 0 // it had transient members, which were not stored
	revoking := map[*member][]byte{}   // encoded as an assignment
	for _, storedMember := range stored.Members {
		m := g.loadMember(&stored, storedMember)
		duplicate := g.byID(m.id) != nil || g.byInstance(m.instanceID) != nil
		if m.isTransient() || m.id == "" || duplicate {
			lostMembers = true
			continue
		}
		g.add(m)
		g.indexSubscription(m)
		g.state = Stable
		revoking[m] = storedMember.Revoking
		if storedMember.Local {
			g.incremental = true
		}
		g.renewSession(m)
	}

	switch {
	case g.runsIncrementally():
		g.migrateAssignments(func(m *member) []kafka.TopicPartition {
			if !stored.Incremental {
				return g.unassignedClaims(m)
			}
			tps, _ := ParseAssignment(revoking[m])
			return tps
		})
		if lostMembers || stored.Unsettled {
			g.outdateTarget()
		}
	case lostMembers && len(g.members) == 0:
		g.setEmpty()
	case lostMembers:
		g.prepareRebalance()
	}
}

// loadMember rebuilds a member from its stored record. It does not add it to the group.
func (g *group) loadMember(storedGroup *meta.Group, stored meta.GroupMember) *member {
	m := g.newMember(stored.ID, stored.InstanceID)
	m.clientID = stored.ClientID
	m.host = stored.Host
	m.assignment = stored.Assignment
	m.synced = true
	m.away = stored.Local // a static local member has closed with its process, and may come back
	m.rebalanceTimeout = time.Duration(stored.RebalanceTimeout) * time.Millisecond
	m.sessionTimeout = time.Duration(stored.SessionTimeout) * time.Millisecond
	m.joinedIn = stored.Incarnation

	m.epoch = storedGroup.Generation
	m.seenEpoch = storedGroup.Generation
	if storedGroup.Incremental {
		m.epoch = stored.Epoch
		m.seenEpoch = stored.Seen
		m.mustBeTold = true // its last response may be lost
	}
	m.epoch = min(m.epoch, g.generation) // the group may have started over; see lastEpoch
	m.seenEpoch = min(m.seenEpoch, m.epoch)

	if stored.Local {
		m.kind = kindLocal
	} else if storedGroup.Incremental && !stored.Classic {
		m.kind = kindExternal
		m.away = stored.Away
	}

	for _, name := range stored.Protocols {
		m.protocols = append(m.protocols, Protocol{Name: string(name), Metadata: stored.Metadata})
	}
	if len(m.protocols) == 0 && m.kind != kindExternal {
		m.protocols = []Protocol{{Name: storedGroup.Protocol, Metadata: stored.Metadata}}
	}

	// What does not parse subscribes to nothing, until the member joins again.
	subscription, _ := ParseSubscription(stored.Metadata)
	m.pattern, _ = compilePattern(stored.Regexp)
	m.namedTopics = sortedSet(subscription.Topics)
	m.rack = subscription.Rack

	// The time of the subscription is not stored, so it counts from now.
	since := map[string]int64{}
	for _, topic := range m.namedTopics {
		since[topic] = g.options.Topics.Changes()
	}
	g.mergeSince(since)
	return m
}

// evictIfEmpty saves an empty group without pending members and drops it from memory.
func (g *group) evictIfEmpty() {
	if g.evicted || g.state != Empty || len(g.members) > 0 || len(g.pendingIDs) > 0 {
		return
	}
	if g.dirty {
		// Sync before evicting. If a store failure lost this write, the group would be read back with members that are
		// gone. Startup needs no sync: the next start would remove the same members and reach the same generation.
		sync := !g.registry.opening.Load()
		if err := g.save(sync); err != nil {
			// The group stays in memory, so that no generation is used twice.
			g.options.Logger.Warn("cannot save consumer group state", "group", g.name, "error", err)
			return
		}
	}
	g.registry.evict(g)
}
