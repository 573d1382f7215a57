package group

import (
	"bytes"
	"cmp"
	"fmt"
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
}

// JoinedMember describes a member to the leader.
type JoinedMember struct {
	ID, InstanceID string
	Metadata       []byte
}

// Join joins or rejoins a group and returns the member id, or "" on error. done is called once, with the new generation
// or an error, possibly before Join returns. The member may have been removed by then. In an incremental group Join
// may call an application's assignor, so the caller must hold no lock.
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
	if r.SessionTimeout < MinSessionTimeout || r.SessionTimeout > MaxSessionTimeout {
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
	case m != nil && r.MemberID == "":
	case m != nil && m.kind == kindClassic && (m.instance == r.InstanceID || r.InstanceID == ""):
	case static != nil:
		return "", fencedInstance(r.InstanceID)
	case m != nil:
		return "", fmt.Errorf("%w: %s is no classic member with the instance id %q",
			kafka.ErrUnknownMember, kafka.Printable(r.MemberID), r.InstanceID)
	default:
		if err := g.admit(r); err != nil {
			return "", err
		}
	}
	switch {
	case g.incremental && len(g.members) > 0:
		return g.joinMixed(m, r, done)
	case m == nil:
		g.addMember(r, done)
	case r.MemberID == "":
		return g.replaceStatic(m, r, done), nil
	default:
		g.rejoin(m, r, done)
	}
	return r.MemberID, nil
}

// forgetPending withdraws a member id that was issued, and reports whether there was one.
func (g *group) forgetPending(id string) bool {
	a := g.pending[id]
	if a != nil {
		a.cancel()
		delete(g.pending, id)
	}
	return a != nil
}

// checkSize checks that there is room for one more member. A limit of 0 stands for that of Options.
func (g *group) checkSize(limit int) error {
	if n := cmp.Or(limit, g.c.o.MaxSize); n > 0 && len(g.members)+len(g.pending) >= n {
		return fmt.Errorf("%w: %d", kafka.ErrGroupFull, n)
	}
	return nil
}

// admit checks that a new member may join and gives it an id.
func (g *group) admit(r *JoinRequest) error {
	if r.MemberID != "" {
		if g.pending[r.MemberID] == nil {
			return unknownMember(r.MemberID)
		}
		return nil
	}
	if err := g.checkSize(r.MaxSize); err != nil {
		return err
	}
	r.MemberID = NewMemberID(cmp.Or(r.InstanceID, r.ClientID, g.name))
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

func protocolNames(ps []Protocol) (names []string) {
	for _, p := range ps {
		names = append(names, kafka.Printable(p.Name))
	}
	return names
}

// addMember adds a new member and rebalances.
func (g *group) addMember(r *JoinRequest, done func(Joined)) {
	g.forgetPending(r.MemberID)
	m := g.newMember(r.MemberID, r.InstanceID)
	m.isNew = true
	if len(g.members) == 0 {
		g.protocolType, g.emptySince, g.incremental = r.ProtocolType, 0, false
		g.initialDelay = cmp.Or(r.InitialDelay, g.c.o.InitialDelay)
	}
	g.add(m)
	g.arrived = true
	g.updateMember(m, r)
	m.joining = done
	m.session.set(newMemberTimeout)
	g.rebalance()
}

// updateMember copies a request's settings to the member.
func (g *group) updateMember(m *member, r *JoinRequest) {
	m.client, m.host = r.ClientID, r.Host
	m.rebalanceTimeout, m.sessionTimeout = r.RebalanceTimeout, r.SessionTimeout
	m.protocols = r.Protocols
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

func sameProtocols(a, b []Protocol) bool {
	return slices.EqualFunc(a, b, func(x, y Protocol) bool { return x.Name == y.Name && bytes.Equal(x.Metadata, y.Metadata) })
}

// replaceStatic handles a Join from a new instance of a static member and fences the old instance. In a stable group
// the member keeps its assignment without a rebalance, unless its topics or the selected protocol change. Topics are
// compared instead of bytes, because the generation in the subscription differs after a restart.
func (g *group) replaceStatic(m *member, r *JoinRequest, done func(Joined)) (memberID string) {
	old, subscribed := m.id, m.subscribed(g.protocol)
	g.fenceInstance(m, NewMemberID(m.instance))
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
		g.renewSession(m)
		return ""
	}
	j := g.joinResponse(m)
	j.SkipAssignment = leads
	g.enterGeneration(m, j)
	return m.id
}

// enterGeneration answers a Join.
func (g *group) enterGeneration(m *member, j Joined) {
	g.answerJoin(m, j)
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
	if delay := g.initialDelay; first && delay > 0 && len(g.members) > 0 {
		g.inInitialDelay, g.arrived, g.delayLeft = true, false, max(limit-delay, 0)
		limit = min(delay, limit)
	}
	g.timer.set(limit)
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
	for _, m := range g.members {
		m.isNew, m.synced = false, m.joining == nil // an absent static member is left to its session timeout
		g.enterGeneration(m, g.joinResponse(m))
	}
}

// nextLeader picks the next leader among the members that have joined, or nil if none has. The previous leader stays,
// as in Kafka, or the oldest member takes over.
func (g *group) nextLeader() *member {
	if l := g.byID(g.leader); l != nil && l.joining != nil {
		return l
	}
	if i := slices.IndexFunc(g.members, func(m *member) bool { return m.joining != nil }); i >= 0 {
		return g.members[i]
	}
	return nil
}
