package group

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Protocol is an assignor that a member supports, with the member's metadata for it.
type Protocol struct {
	Name     string
	Metadata []byte
}

// JoinRequest asks for membership in the next generation (JoinGroup). The coordinator takes ownership of its slices.
type JoinRequest struct {
	Group            string
	MemberID         string // "" for a new member
	InstanceID       string // of a static member (KIP-345)
	ClientID, Host   string
	SessionTimeout   time.Duration // without a heartbeat
	RebalanceTimeout time.Duration // for each phase of a rebalance
	ProtocolType     string
	Protocols        []Protocol // in the order of preference
	// RequireMemberID: a new member that is not static gets kafka.ErrMemberIDRequired and the id to join with (version 4
	// and above).
	RequireMemberID bool
	// InitialDelay and MaxSize, if not 0, replace those of Options for this request.
	InitialDelay time.Duration
	MaxSize      int
	// Synced, if set, makes the Join a Sync too, unless the member becomes the leader. After Join's callback has reported
	// success, Synced is called once with the assignment or an error.
	Synced func(Synced)
	// Notify marks the member as local. It is called when the member must rejoin or has been removed; Heartbeat tells
	// which. It must not block or call the coordinator.
	Notify func()
	// Since holds, by topic, when a local member subscribed. All members use the same clock.
	Since map[string]int64
}

// Joined answers a JoinRequest.
type Joined struct {
	Err          error
	MemberID     string
	Generation   int32 // -1 with an error
	ProtocolType string
	Protocol     string
	Leader       string
	Members      []JoinedMember // for the leader
	// SkipAssignment tells a restarted static leader that the generation's assignment is still valid.
	SkipAssignment bool
	// Since holds, by topic, the earliest JoinRequest.Since in the group. It is read only.
	Since map[string]int64
}

// JoinedMember describes a member to the leader.
type JoinedMember struct {
	ID, InstanceID string
	Metadata       []byte
	Assignment     []byte // the current one, if SkipAssignment is set
}

// Join joins or rejoins a group and returns the member id, or "" on error. done is called once, with the new generation
// or an error, possibly before Join returns. The member may have been removed by then.
//
// Errors: kafka.ErrInvalidGroup, ErrSessionTimeout, ErrInconsistentProtocol, ErrMemberIDRequired, ErrUnknownMember,
// ErrFencedInstance (with ErrFenced), ErrGroupFull, ErrMetaFailed, ErrClosed.
func (c *Coordinator) Join(r JoinRequest, done func(Joined)) (memberID string) {
	g, err := c.lockGroup(r.Group, true)
	if err != nil {
		done(Joined{Err: err, MemberID: r.MemberID, Generation: -1})
		return ""
	}
	defer g.unlock()
	memberID, err = g.join(&r, done)
	if err != nil {
		j := Joined{Err: err, MemberID: r.MemberID, Generation: -1}
		g.callbacks = append(g.callbacks, func() { done(j) })
		g.evictIfEmpty()
	}
	return memberID
}

// evictIfEmpty saves an empty group without pending members and drops it from memory.
func (g *group) evictIfEmpty() {
	if g.state != Empty || len(g.members) > 0 || len(g.pending) > 0 {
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

func (g *group) checkName() error {
	if g.c.o.CheckName == nil {
		return nil
	}
	return g.c.o.CheckName(g.name)
}

func (g *group) join(r *JoinRequest, done func(Joined)) (memberID string, err error) {
	if err := g.checkName(); err != nil {
		return "", err
	}
	if r.Notify == nil && (r.SessionTimeout < MinSessionTimeout || r.SessionTimeout > MaxSessionTimeout) {
		return "", fmt.Errorf("%w: %v is not between %v and %v",
			kafka.ErrSessionTimeout, r.SessionTimeout, MinSessionTimeout, MaxSessionTimeout)
	}
	m := g.byID(r.MemberID)
	static := g.byInstance(r.InstanceID)
	if static != nil && r.MemberID == "" {
		m = static // a new instance of the static member
	}
	if r.ProtocolType == "" || len(r.Protocols) == 0 || !g.compatible(r.ProtocolType, r.Protocols, m) {
		return "", fmt.Errorf("%w: %s %v",
			kafka.ErrInconsistentProtocol, kafka.Printable(r.ProtocolType), protocolNames(r.Protocols))
	}
	switch {
	case m != nil && m == static && r.MemberID == "":
		return g.replaceStatic(m, r, done), nil
	case m != nil && (m.instance == r.InstanceID || r.InstanceID == ""):
		g.rejoin(m, r, done)
		return m.id, nil
	case static != nil:
		return "", fencedInstance(r.InstanceID)
	case m != nil:
		return "",
			fmt.Errorf("%w: %s has no instance id %q", kafka.ErrUnknownMember, kafka.Printable(r.MemberID), r.InstanceID)
	}
	if err := g.admit(r); err != nil {
		return "", err
	}
	if a := g.pending[r.MemberID]; a != nil {
		a.cancel()
		delete(g.pending, r.MemberID)
	}
	g.addMember(r, done)
	return r.MemberID, nil
}

// admit checks that a new member may join and gives it an id.
func (g *group) admit(r *JoinRequest) error {
	if r.MemberID != "" {
		if g.pending[r.MemberID] == nil {
			return fmt.Errorf("%w: %s", kafka.ErrUnknownMember, kafka.Printable(r.MemberID))
		}
		return nil
	}
	if n := cmp.Or(r.MaxSize, g.c.o.MaxSize); n > 0 && len(g.members)+len(g.pending) >= n {
		return fmt.Errorf("%w: %d", kafka.ErrGroupFull, n)
	}
	prefix := r.ClientID
	if r.InstanceID != "" {
		prefix = r.InstanceID
	}
	if prefix == "" {
		prefix = g.name
	}
	r.MemberID = newID(prefix)
	if !r.RequireMemberID || r.InstanceID != "" {
		return nil
	}
	a := &deadline{}
	id := r.MemberID
	a.init(g.c.o.Wheel, g.locker(), func() {
		if g.pending[id] == a {
			delete(g.pending, id)
			g.tryCompleteJoin()
			g.evictIfEmpty()
		}
	})
	a.set(r.SessionTimeout)
	g.pending[id] = a
	return fmt.Errorf("%w: %s", kafka.ErrMemberIDRequired, kafka.Printable(id))
}

func fencedInstance(instance string) error {
	return fmt.Errorf("%w: %w: %s", kafka.ErrFencedInstance, kafka.ErrFenced, kafka.Printable(instance))
}

func protocolNames(ps []Protocol) (names []string) {
	for _, p := range ps {
		names = append(names, kafka.Printable(p.Name))
	}
	return names
}

func (g *group) newMember(id, instance string) *member {
	m := &member{id: id, instance: instance, assignedGeneration: -1}
	m.session.init(g.c.o.Wheel, g.locker(), func() { g.expire(m) })
	return m
}

// addMember adds a new member and rebalances.
func (g *group) addMember(r *JoinRequest, done func(Joined)) {
	m := g.newMember(r.MemberID, r.InstanceID)
	m.isNew = true
	if len(g.members) == 0 {
		g.protocolType, g.emptySince = r.ProtocolType, 0
		g.initialDelay = cmp.Or(r.InitialDelay, g.c.o.InitialDelay)
	}
	g.members = append(g.members, m)
	g.arrived = true
	g.updateMember(m, r)
	m.joining = done
	if m.notify == nil {
		m.session.set(newMemberTimeout)
	}
	g.rebalance()
}

// updateMember copies a request's settings to the member.
func (g *group) updateMember(m *member, r *JoinRequest) {
	g.lastJoined = m
	g.mergeSince(r.Since)
	m.client, m.host = r.ClientID, r.Host
	m.rebalanceTimeout, m.sessionTimeout = r.RebalanceTimeout, r.SessionTimeout
	m.protocols = r.Protocols
	m.syncAfterJoin = r.Synced
	m.notify, m.local = r.Notify, r.Notify != nil
}

// rejoin handles a Join from an existing member.
func (g *group) rejoin(m *member, r *JoinRequest, done func(Joined)) {
	changed := !sameProtocols(m.protocols, r.Protocols)
	// The leader of a stable group always causes a rebalance. It may have seen a change that its request does not show,
	// such as new partitions.
	keepGeneration := !changed && (g.state == CompletingRebalance || g.state == Stable && m.id != g.leader)
	// Fail the earlier Join that this one replaces.
	g.answerJoin(m, Joined{Err: kafka.ErrRebalance, MemberID: m.id, Generation: -1})
	g.updateMember(m, r)
	if keepGeneration {
		g.answerSync(m, Synced{Err: kafka.ErrRebalance})
		m.joining = done
		g.enterGeneration(m, g.joinResponse(m))
		return
	}
	if !m.isNew {
		m.session.cancel()
	}
	m.joining = done
	g.rebalance()
}

// mergeSince keeps the earliest subscription time of each topic.
func (g *group) mergeSince(since map[string]int64) {
	earlier := func(topic string, at int64) bool {
		have, ok := g.since[topic]
		return !ok || at < have
	}
	for topic, at := range since {
		if earlier(topic, at) { // copy the map, since members share it
			all := maps.Clone(g.since)
			if all == nil {
				all = map[string]int64{}
			}
			for topic, at := range since {
				if earlier(topic, at) {
					all[topic] = at
				}
			}
			g.since = all
			return
		}
	}
}

func sameProtocols(a, b []Protocol) bool {
	return slices.EqualFunc(a, b, func(x, y Protocol) bool { return x.Name == y.Name && bytes.Equal(x.Metadata, y.Metadata) })
}

// replaceStatic handles a Join from a new instance of a static member and fences the old instance. In a stable group
// the member keeps its assignment without a rebalance, unless its topics or the selected protocol change. Topics are
// compared instead of bytes, because the generation in the subscription differs after a restart.
func (g *group) replaceStatic(m *member, r *JoinRequest, done func(Joined)) (memberID string) {
	old, subscribed := m.id, m.subscribed(g.protocol)
	g.answerJoin(m, Joined{Err: fencedInstance(m.instance), MemberID: old, Generation: -1})
	g.answerSync(m, Synced{Err: fencedInstance(m.instance)})
	if m.notify != nil {
		g.callbacks = append(g.callbacks, m.notify)
	}
	m.id = newID(m.instance)
	leads := g.leader == old
	if leads {
		g.leader = m.id
	}
	g.updateMember(m, r)
	m.joining = done
	m.session.cancel()
	if g.state != Stable || g.selectProtocol() != g.protocol || !slices.Equal(subscribed, m.subscribed(g.protocol)) {
		g.rebalance()
		return m.id
	}
	if err := g.save(true); err != nil { // unsaved, the old id would be valid again after a restart
		g.answerJoin(m, Joined{Err: err, Generation: -1})
		m.notify = nil
		g.renewSession(m)
		return ""
	}
	j := g.joinResponse(m)
	if leads {
		j.SkipAssignment = true
		for i, x := range g.members {
			j.Members[i].Assignment = x.assignment
		}
	}
	g.enterGeneration(m, j)
	return m.id
}

// enterGeneration answers a Join and handles the Sync that came with it, if any.
func (g *group) enterGeneration(m *member, j Joined) {
	g.answerJoin(m, j)
	if m.syncAfterJoin != nil && (m.id != g.leader || j.SkipAssignment) {
		m.syncing, m.syncAfterJoin, m.synced = m.syncAfterJoin, nil, true
		if g.state == Stable {
			g.giveAssignment(m)
			g.stopTimerIfSynced()
		}
	}
	g.renewSession(m)
}

// subscribed returns a member's sorted topics, or its raw metadata if that does not parse.
func (m *member) subscribed(protocol string) []string {
	p := m.protocol(protocol)
	if p == nil {
		return nil
	}
	s, err := ParseSubscription(p.Metadata)
	if err != nil {
		return []string{string(p.Metadata)}
	}
	slices.Sort(s.Topics)
	return slices.Compact(s.Topics)
}

// joinResponse returns the response to a Join in the current generation.
func (g *group) joinResponse(m *member) Joined {
	j := Joined{
		MemberID: m.id, Generation: g.generation, ProtocolType: g.protocolType, Protocol: g.protocol, Leader: g.leader,
		Since: g.since,
	}
	if m.id == g.leader {
		for _, x := range g.members {
			jm := JoinedMember{ID: x.id, InstanceID: x.instance}
			if p := x.protocol(g.protocol); p != nil {
				jm.Metadata = p.Metadata
			}
			j.Members = append(j.Members, jm)
		}
	}
	return j
}

// rebalance starts a rebalance after a Join, or advances the current one.
func (g *group) rebalance() {
	if g.state == PreparingRebalance {
		g.tryCompleteJoin()
	} else {
		g.prepareRebalance()
	}
}

// prepareRebalance starts the join phase. The phase ends at once if there is no member to wait for.
func (g *group) prepareRebalance() {
	if g.state == CompletingRebalance {
		for _, m := range g.members {
			m.assignment = nil
			g.answerSync(m, Synced{Err: kafka.ErrRebalance})
			if m.joining == nil {
				g.renewSession(m)
			}
		}
	}
	first := g.state == Empty
	g.state = PreparingRebalance
	limit := g.maxRebalanceTimeout()
	g.inInitialDelay = false
	if delay := g.initialDelay; first && delay > 0 && len(g.members) > 0 && g.members[0].notify == nil {
		g.inInitialDelay, g.arrived, g.delayLeft = true, false, max(limit-delay, 0)
		limit = min(delay, limit)
	}
	g.timer.set(limit)
	for _, m := range g.members {
		if m.notify != nil && m.joining == nil {
			g.callbacks = append(g.callbacks, m.notify)
		}
	}
	g.tryCompleteJoin()
}

// onPhaseTimeout runs when the group's timer fires.
func (g *group) onPhaseTimeout() {
	switch {
	case g.state == PreparingRebalance && g.inInitialDelay:
		if more := min(g.initialDelay, g.delayLeft); g.arrived && more > 0 {
			g.arrived = false
			g.delayLeft -= more
			g.timer.set(more)
			return
		}
		g.inInitialDelay = false
		g.completeJoin()
	case g.state == PreparingRebalance:
		g.completeJoin()
	case g.state == CompletingRebalance || g.state == Stable:
		g.dropUnsynced()
	}
}

// tryCompleteJoin ends the join phase if all members have joined.
func (g *group) tryCompleteJoin() {
	if g.state != PreparingRebalance || g.inInitialDelay && len(g.members) > 0 || len(g.pending) > 0 {
		return
	}
	for _, m := range g.members {
		if m.joining == nil {
			return
		}
	}
	g.completeJoin()
}

// completeJoin removes the dynamic members that have not joined and starts the next generation. A static member stays
// until its session expires.
func (g *group) completeJoin() {
	for _, m := range slices.Clone(g.members) {
		if m.joining == nil && m.instance == "" {
			g.c.o.Logger.Info("removing consumer group member: it did not rejoin within the rebalance timeout", "group",
				g.name, "member", m.id)
			g.remove(m, kafka.ErrUnknownMember)
		}
	}
	if len(g.members) == 0 {
		g.becomeEmpty()
		return
	}
	leader := g.nextLeader()
	if leader == nil { // only absent static members are left
		g.timer.set(g.maxRebalanceTimeout())
		return
	}
	g.leader = leader.id
	g.generation++
	g.protocol = g.selectProtocol()
	g.state = CompletingRebalance
	g.timer.set(g.maxRebalanceTimeout())
	// Answer the leader last, so that all members learn of the generation before any gets its assignment.
	for _, m := range append(slices.DeleteFunc(slices.Clone(g.members), func(m *member) bool { return m == leader }),
		leader) {
		m.isNew, m.synced = false, m.joining == nil // an absent static member is left to its session timeout
		g.enterGeneration(m, g.joinResponse(m))
	}
}

// nextLeader picks the next leader among the members that have joined, or nil if none has. If the latest Join came from
// a local member, that member leads: it is polling now, while the others may be busy for a long time. Otherwise the
// previous leader stays, as in Kafka, or the oldest member takes over.
func (g *group) nextLeader() *member {
	if r := g.lastJoined; r != nil && r.notify != nil && r.joining != nil && slices.Contains(g.members, r) {
		return r
	}
	if l := g.byID(g.leader); l != nil && l.joining != nil {
		return l
	}
	if i := slices.IndexFunc(g.members, func(m *member) bool { return m.joining != nil }); i >= 0 {
		return g.members[i]
	}
	return nil
}

// becomeEmpty moves the group to Empty after its last member has left.
func (g *group) becomeEmpty() {
	g.state, g.protocol, g.leader, g.since, g.lastJoined = Empty, "", "", nil, nil
	g.generation++
	g.emptySince = g.c.o.Now()
	g.dirty = true
	g.timer.cancel()
	g.evictIfEmpty()
}
