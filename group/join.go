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
	// InitialDelay and MaxSize, if not 0, override the same fields of Options for this request.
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
func (c *Coordinator) Join(req JoinRequest, done func(Joined)) (memberID string) {
	g, err := c.lockGroup(req.Group, true)
	if err != nil {
		done(Joined{Err: err, MemberID: req.MemberID, Generation: -1})
		return ""
	}
	defer g.unlock()

	memberID, err = g.join(&req, done)
	if err != nil {
		answer := Joined{Err: err, MemberID: req.MemberID, Generation: -1}
		g.afterUnlock(func() { done(answer) })
		g.evictIfEmpty()
	}
	return memberID
}

// checkName asks Options.CheckName whether the group may be used.
func (g *group) checkName() error {
	if g.options.CheckName == nil {
		return nil
	}
	return g.options.CheckName(g.name)
}

// join handles a Join with the group locked. If it returns an error, the caller must pass the error to done.
func (g *group) join(req *JoinRequest, done func(Joined)) (memberID string, err error) {
	if err := g.checkName(); err != nil {
		return "", err
	}
	if req.SessionTimeout < MinSessionTimeout || req.SessionTimeout > MaxSessionTimeout {
		return "", fmt.Errorf("%w: %v is not between %v and %v",
			kafka.ErrSessionTimeout, req.SessionTimeout, MinSessionTimeout, MaxSessionTimeout)
	}

	m := g.byID(req.MemberID)
	static := g.byInstance(req.InstanceID)
	if static != nil && req.MemberID == "" {
		m = static // a new instance of the static member
	}
	if req.ProtocolType == "" || len(req.Protocols) == 0 || !g.compatible(req.ProtocolType, req.Protocols, m) {
		return "", fmt.Errorf("%w: %s %v",
			kafka.ErrInconsistentProtocol, kafka.Printable(req.ProtocolType), protocolNames(req.Protocols))
	}

	switch {
	case m != nil && req.MemberID == "": // it will replace the static member's earlier instance
	case m != nil && m.kind == kindClassic && m.matchesInstance(req.InstanceID): // a known member joins again
	case static != nil: // the instance id has passed to another member
		return "", fencedInstance(req.InstanceID)
	case m != nil:
		return "", fmt.Errorf("%w: %s is no classic member with the instance id %q",
			kafka.ErrUnknownMember, kafka.Printable(req.MemberID), req.InstanceID)
	default:
		if err := g.admit(req); err != nil {
			return "", err
		}
	}

	switch {
	case g.runsIncrementally():
		return g.joinMixed(m, req, done)
	case m == nil:
		g.addMember(req, done)
	case req.MemberID == "":
		return g.replaceStatic(m, req, done), nil
	default:
		g.rejoin(m, req, done)
	}
	return req.MemberID, nil
}

// forgetPending withdraws a member id that was issued, and reports whether there was one.
func (g *group) forgetPending(id string) bool {
	expiry := g.pendingIDs[id]
	if expiry == nil {
		return false
	}
	expiry.cancel()
	delete(g.pendingIDs, id)
	return true
}

// checkSize checks that there is room for one more member. If limit is 0, Options.MaxSize applies.
func (g *group) checkSize(limit int) error {
	maxSize := cmp.Or(limit, g.options.MaxSize)
	if maxSize > 0 && len(g.members)+len(g.pendingIDs) >= maxSize {
		return fmt.Errorf("%w: %d", kafka.ErrGroupFull, maxSize)
	}
	return nil
}

// admit checks that a new member may join, and sets req.MemberID if it is empty. With RequireMemberID, a dynamic member
// must repeat its Join with that id (KIP-394), which stays pending for its session timeout.
func (g *group) admit(req *JoinRequest) error {
	if req.MemberID != "" {
		if g.pendingIDs[req.MemberID] == nil {
			return unknownMember(req.MemberID)
		}
		return nil
	}

	if err := g.checkSize(req.MaxSize); err != nil {
		return err
	}
	req.MemberID = NewMemberID(cmp.Or(req.InstanceID, req.ClientID, g.name))
	if !req.RequireMemberID || req.InstanceID != "" {
		return nil
	}

	expiry := &deadline{}
	id := req.MemberID
	g.initTimer(expiry, func() {
		if g.pendingIDs[id] == expiry {
			delete(g.pendingIDs, id)
			g.tryCompleteJoin()
			g.evictIfEmpty()
		}
	})
	expiry.set(req.SessionTimeout)
	g.pendingIDs[id] = expiry
	return fmt.Errorf("%w: %s", kafka.ErrMemberIDRequired, kafka.Printable(id))
}

// protocolNames returns the names in a form that is safe to print.
func protocolNames(protocols []Protocol) (names []string) {
	for _, p := range protocols {
		names = append(names, kafka.Printable(p.Name))
	}
	return names
}

// addMember adds a new member and rebalances.
func (g *group) addMember(req *JoinRequest, done func(Joined)) {
	g.forgetPending(req.MemberID)
	m := g.newMember(req.MemberID, req.InstanceID)
	m.isNew = true
	if len(g.members) == 0 { // the first member sets the group up
		g.protocolType = req.ProtocolType
		g.emptySince = 0
		g.incremental = false
		g.initialDelay = cmp.Or(req.InitialDelay, g.options.InitialDelay)
	}

	g.add(m)
	g.newArrival = true
	g.updateMember(m, req)
	m.waitingJoin = done
	m.sessionTimer.set(newMemberTimeout)
	g.rebalance()
}

// updateMember copies a request's settings to the member.
func (g *group) updateMember(m *member, req *JoinRequest) {
	m.clientID = req.ClientID
	m.host = req.Host
	m.rebalanceTimeout = req.RebalanceTimeout
	m.sessionTimeout = req.SessionTimeout
	m.protocols = req.Protocols
	g.indexSubscription(m)
}

// rejoin handles a Join from an existing member.
func (g *group) rejoin(m *member, req *JoinRequest, done func(Joined)) {
	changed := !sameProtocols(m.protocols, req.Protocols)
	// The leader of a stable group always causes a rebalance. It may have seen a change that its request does not show,
	// such as new partitions.
	stableFollower := g.state == Stable && m.id != g.leader
	keepGeneration := !changed && (g.state == CompletingRebalance || stableFollower)

	g.failJoin(m, kafka.ErrRebalance) // an earlier Join, which this one replaces
	g.updateMember(m, req)
	if keepGeneration {
		g.answerSync(m, Synced{Err: kafka.ErrRebalance})
		m.waitingJoin = done
		g.enterGeneration(m, g.joinResponse(m))
		return
	}

	if !m.isNew { // for a new member, newMemberTimeout keeps running
		m.sessionTimer.cancel()
	}
	m.waitingJoin = done
	g.rebalance()
}

func sameProtocols(a, b []Protocol) bool {
	return slices.EqualFunc(a, b, func(x, y Protocol) bool {
		return x.Name == y.Name && bytes.Equal(x.Metadata, y.Metadata)
	})
}

// replaceStatic handles a Join from a new instance of a static member and fences the old instance. In a stable group
// the member keeps its assignment without a rebalance, unless its topics or the selected protocol change. Topics are
// compared instead of bytes, because the generation in the subscription differs after a restart.
func (g *group) replaceStatic(m *member, req *JoinRequest, done func(Joined)) (memberID string) {
	leads := g.leader == m.id
	oldTopics := m.subscribedTopics(g.protocol)
	g.fenceInstance(m, NewMemberID(m.instanceID))
	if leads {
		g.leader = m.id
	}
	g.updateMember(m, req)
	m.waitingJoin = done
	m.sessionTimer.cancel()

	sameTopics := slices.Equal(oldTopics, m.subscribedTopics(g.protocol))
	if g.state != Stable || g.selectProtocol() != g.protocol || !sameTopics {
		g.rebalance()
		return m.id
	}

	// The new id must be saved first, or the old one would be valid again after a restart.
	g.markChanged(m)
	if err := g.saveIfDue(); err != nil {
		g.answerJoin(m, Joined{Err: err, Generation: -1})
		g.renewSession(m)
		return ""
	}

	answer := g.joinResponse(m)
	answer.SkipAssignment = leads
	g.enterGeneration(m, answer)
	return m.id
}

// enterGeneration answers a member's waiting Join. Its session runs again from now.
func (g *group) enterGeneration(m *member, answer Joined) {
	g.answerJoin(m, answer)
	g.renewSession(m)
}

// subscribedTopics returns a member's sorted topics, or its raw metadata if that does not parse.
func (m *member) subscribedTopics(protocol string) []string {
	p := m.protocol(protocol)
	if p == nil {
		return nil
	}
	subscription, err := ParseSubscription(p.Metadata)
	if err != nil {
		return []string{string(p.Metadata)}
	}
	slices.Sort(subscription.Topics)
	return slices.Compact(subscription.Topics)
}

// joinResponse returns the response to a Join in the current generation.
func (g *group) joinResponse(m *member) Joined {
	answer := Joined{
		MemberID: m.id, Generation: g.generation, ProtocolType: g.protocolType, Protocol: g.protocol, Leader: g.leader,
	}
	if m.id == g.leader {
		for _, other := range g.members {
			described := JoinedMember{ID: other.id, InstanceID: other.instanceID}
			if p := other.protocol(g.protocol); p != nil {
				described.Metadata = p.Metadata
			}
			answer.Members = append(answer.Members, described)
		}
	}
	return answer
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
	if g.state == CompletingRebalance { // the generation is given up before it has an assignment
		for _, m := range g.members {
			m.assignment = nil
			g.answerSync(m, Synced{Err: kafka.ErrRebalance})
			if m.waitingJoin == nil {
				g.renewSession(m)
			}
		}
	}

	first := g.state == Empty
	g.state = PreparingRebalance
	limit := g.maxRebalanceTimeout()
	g.inInitialDelay = false
	if delay := g.initialDelay; first && delay > 0 && len(g.members) > 0 {
		g.inInitialDelay = true
		g.newArrival = false
		g.delayLeft = max(limit-delay, 0)
		limit = min(delay, limit)
	}

	g.phaseTimer.set(limit)
	g.tryCompleteJoin()
}

// onPhaseTimeout ends the current phase of a classic group when its time is up: the initial delay, the join phase or the sync phase. It
// may extend the initial delay instead.
func (g *group) onPhaseTimeout() {
	switch {
	case g.state == PreparingRebalance && g.inInitialDelay:
		// The delay is repeated as long as members keep arriving, up to the rebalance timeout.
		if more := min(g.initialDelay, g.delayLeft); g.newArrival && more > 0 {
			g.newArrival = false
			g.delayLeft -= more
			g.phaseTimer.set(more)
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
	if g.state != PreparingRebalance {
		return
	}
	expectsMore := len(g.pendingIDs) > 0 || (g.inInitialDelay && len(g.members) > 0)
	if expectsMore || g.anyMember(func(m *member) bool { return m.waitingJoin == nil }) {
		return
	}
	g.completeJoin()
}

// completeJoin removes the dynamic members that have not joined and starts the next generation. A static member stays
// until its session expires.
func (g *group) completeJoin() {
	for _, m := range slices.Clone(g.members) {
		if m.waitingJoin == nil && !m.isStatic() {
			g.options.Logger.Info("removing consumer group member: it did not rejoin within the rebalance timeout",
				"group", g.name, "member", m.id)
			g.remove(m, kafka.ErrUnknownMember)
		}
	}
	if len(g.members) == 0 {
		g.becomeEmpty()
		return
	}

	leader := g.nextLeader()
	if leader == nil { // only absent static members are left
		g.phaseTimer.set(g.maxRebalanceTimeout())
		return
	}

	g.leader = leader.id
	g.generation++
	g.protocol = g.selectProtocol()
	g.state = CompletingRebalance
	g.phaseTimer.set(g.maxRebalanceTimeout())
	for _, m := range g.members {
		m.isNew = false
		m.synced = m.waitingJoin == nil // an absent static member owes no Sync: it is left to its session timeout
		g.enterGeneration(m, g.joinResponse(m))
	}
}

// nextLeader picks the next leader among the members that have joined, or nil if none has. The previous leader stays,
// as in Kafka, or the oldest member takes over.
func (g *group) nextLeader() *member {
	if previous := g.byID(g.leader); previous != nil && previous.waitingJoin != nil {
		return previous
	}
	if i := slices.IndexFunc(g.members, func(m *member) bool { return m.waitingJoin != nil }); i >= 0 {
		return g.members[i]
	}
	return nil
}
