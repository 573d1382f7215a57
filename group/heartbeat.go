package group

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Member epochs with a special meaning in a HeartbeatRequest.
const (
	JoinEpoch        = 0
	LeaveEpoch       = -1
	StaticLeaveEpoch = -2 // a static member keeps its place for its session timeout
)

// HeartbeatRequest joins or leaves a group, or reports a member's state (ConsumerGroupHeartbeat). Except in a join, a
// field that is nil or zero has not changed. The coordinator takes ownership of the slices.
type HeartbeatRequest struct {
	// Generation is the member epoch. A member that joins without a MemberID is given one.
	Identity
	ClientID, Host, Rack string
	SessionTimeout       time.Duration
	RebalanceTimeout     time.Duration // how long an external member may take to give up partitions
	Topics               []string
	Regexp               *string // RE2, matched against whole topic names; "": none
	ServerAssignor       string  // an external member's vote: "uniform" or "range"
	Owned                []kafka.TopicPartition
	MaxSize              int    // if not 0, overrides Options.MaxSize
	Local                *Local // set by a member in this process, except in a leave
	// Since holds, by topic, the value of Topics.Changes when a local member subscribed.
	Since map[string]int64
	// Rebalance starts a new group epoch even if nothing has changed.
	Rebalance bool
	// NewEpoch asks for an epoch after Generation. The target stays.
	NewEpoch bool
}

// Local connects the coordinator with a member in this process. Its functions must not block or call the coordinator.
type Local struct {
	Assignors []Assignor // in the order of preference; at least one
	Planner   Planner    // belongs to the only assignor, or is nil
	// Notify asks for a heartbeat. surplus says that the member has partitions to give up.
	Notify func(surplus bool)
	// Busy returns how long the member has been running the application's code; 0 while it polls.
	Busy func() time.Duration
	// InHand, if not nil, returns the partition that the member is working on and so cannot give up now, although it could give up
	// others. It returns nil if there is none.
	InHand func() *kafka.TopicPartition
}

// HeartbeatResponse answers a HeartbeatRequest. Its maps are read only.
type HeartbeatResponse struct {
	MemberID string
	Epoch    int32
	// Assignment lists the partitions that the member may use, sorted. It must give up all others, and report that in its next
	// HeartbeatRequest.Owned.
	Assignment []kafka.TopicPartition
	Plan       []byte           // see Planner
	Changed    bool             // Assignment or Epoch may be new to the member
	Waiting    bool             // the member has not reached its target yet, or a small group waits for one
	Topics     map[string]Topic // the topics that the names in Assignment stand for
	Since      map[string]int64 // by topic, the earliest HeartbeatRequest.Since in the group
}

// ConsumerHeartbeat moves a member one step towards its target. It waits for no other member. It may call an
// application's assignor, so the caller must hold no lock.
//
// Errors: kafka.ErrUnknownMember, ErrFencedEpoch (give up all partitions and join again); ErrMetaFailed (repeat the
// request); ErrFencedInstance, ErrUnreleasedInstance, ErrUnsupportedAssignor, ErrInvalidRegexp, ErrInvalidGroup,
// ErrGroupFull, ErrClosed; ErrInconsistentProtocol if the group is not one of consumers, if local members have no
// assignor in common, or if the member's own assignor panics.
func (c *Coordinator) ConsumerHeartbeat(req HeartbeatRequest) (resp HeartbeatResponse, err error) {
	pattern, err := req.check()
	if err != nil {
		return resp, err
	}

	g, err := c.lockGroup(req.Group, req.Generation == JoinEpoch)
	if g == nil {
		return resp, cmp.Or(err, unknownMember(req.MemberID))
	}
	defer g.unlock()

	if req.Generation < JoinEpoch {
		return HeartbeatResponse{MemberID: req.MemberID, Epoch: req.Generation}, g.leaveByHeartbeat(req.Identity)
	}

	var m *member
	if req.Generation == JoinEpoch {
		m, err = g.joinByHeartbeat(&req)
	} else {
		m, err = g.checkEpoch(req.Identity, req.Local != nil)
	}
	if err != nil {
		g.evictIfEmpty()
		return resp, err
	}

	g.applyHeartbeat(m, &req, pattern)
	id := m.id // advance may release the lock, and another instance may then take m over
	if err := g.advance(m, req.Owned); err != nil {
		// A member that has not learnt its id cannot come back with it.
		if req.MemberID == "" && g.byID(id) == m {
			g.leaveOrDetach(m, m.isStatic())
		}
		return resp, err
	}

	resp = HeartbeatResponse{
		MemberID: m.id, Epoch: m.epoch, Assignment: m.usable(), Plan: g.plan, Topics: g.topics, Since: g.since,
		Changed: m.mustBeTold || req.Generation != m.epoch,
		Waiting: !m.atTarget() || (g.needsTarget() && !g.isLarge()),
	}
	m.mustBeTold = false
	return resp, nil
}

// check validates what does not depend on the group, and compiles the regular expression.
func (r *HeartbeatRequest) check() (*regexp.Regexp, error) {
	if vote := r.ServerAssignor; vote != "" && vote != Uniform().Name() && vote != Range().Name() {
		return nil, fmt.Errorf("%w: %s; there are uniform and range", kafka.ErrUnsupportedAssignor, kafka.Printable(vote))
	}
	if r.Regexp == nil {
		return nil, nil
	}
	return compilePattern(*r.Regexp)
}

// joinByHeartbeat returns the member that a join stands for: a new one, a static one, or one that starts over.
func (g *group) joinByHeartbeat(req *HeartbeatRequest) (*member, error) {
	if err := g.checkName(); err != nil {
		return nil, err
	}
	joinsAs := kindExternal
	if req.Local != nil {
		joinsAs = kindLocal
	}

	m := g.byID(req.MemberID)
	if m != nil && (m.kind != joinsAs || m.instanceID != req.InstanceID) {
		return nil, fmt.Errorf("%w: the id %s is another member's", kafka.ErrUnknownMember, kafka.Printable(m.id))
	}
	if m == nil {
		m = g.byInstance(req.InstanceID)
		// An external instance must wait until the earlier one has left (KIP-848). A local one fences it, and so does any
		// instance that replaces a classic one.
		if m != nil && joinsAs == kindExternal && m.kind != kindClassic && !m.away {
			return nil, fmt.Errorf("%w: %s", kafka.ErrUnreleasedInstance, kafka.Printable(m.instanceID))
		}
	}

	if m == nil {
		if err := g.checkSize(req.MaxSize); err != nil {
			return nil, err
		}
	}
	if err := g.checkAssignors(req.Local, m); err != nil {
		return nil, err
	}
	if err := g.upgrade(); err != nil {
		return nil, err
	}
	if m != nil && m.isNew { // the upgrade has removed it
		m = nil
	}

	id := req.MemberID
	if id == "" {
		id = NewMemberID(cmp.Or(req.InstanceID, req.ClientID, g.name))
	}
	m = g.addOrReplace(m, id, req.InstanceID, joinsAs)

	// A join carries the member's whole state, so nothing of an earlier instance's subscription stays.
	m.local = req.Local
	m.protocols = nil
	m.rack = ""
	m.namedTopics = nil
	m.pattern = nil
	if req.Local != nil {
		g.mayBeBusy = true
		for _, a := range req.Local.Assignors {
			m.protocols = append(m.protocols, Protocol{Name: a.Name()})
		}
	}
	req.Owned = []kafka.TopicPartition{} // it owns nothing; nil would mean "unchanged"
	return m, nil
}

// addOrReplace adds a new member if m is nil. Otherwise the sender of the request takes the place of m, with its partitions. If that
// changes the member id, m is a static member, and its earlier instance is fenced.
func (g *group) addOrReplace(m *member, id, instanceID string, joinsAs kind) *member {
	g.forgetPending(id)
	if m == nil {
		m = g.newMember(id, instanceID)
		g.add(m)
		g.outdateTarget()
	} else if m.id != id {
		g.fenceInstance(m, id)
		g.abandonAssignor(m)
		if g.assigning != nil { // its result will name the old id
			g.outdateTarget()
		}
		m.revokeTimer.cancel()
	}

	m.kind = joinsAs
	m.local = nil
	m.away = false
	m.mustBeTold = true
	m.sessionTimer.cancel()
	m.rejoinTimer.cancel()
	g.markChanged(m)
	return m
}

// checkEpoch returns the sender of a heartbeat, after checking its epoch. The epoch may lag, because the coordinator advances a member
// that has nothing to give up, and because responses get lost. It must not be lower than an epoch that the member has sent before.
func (g *group) checkEpoch(id Identity, local bool) (*member, error) {
	m, err := g.identify(id)
	switch {
	case err != nil:
		return nil, err
	case m.kind == kindClassic || m.away || local != isLocal(m):
		return nil, unknownMember(id.MemberID)
	case !m.mayBeInEpoch(id.Generation):
		return nil, fmt.Errorf("%w: %d, the member is in epoch %d", kafka.ErrFencedEpoch, id.Generation, m.epoch)
	}
	return m, nil
}

// applyHeartbeat copies what has changed to the member.
func (g *group) applyHeartbeat(m *member, req *HeartbeatRequest, pattern *regexp.Regexp) {
	m.seenEpoch = max(m.seenEpoch, req.Generation)
	m.clientID = cmp.Or(req.ClientID, m.clientID)
	m.host = cmp.Or(req.Host, m.host)
	m.rack = cmp.Or(req.Rack, m.rack)
	m.sessionTimeout = cmp.Or(req.SessionTimeout, m.sessionTimeout)
	m.rebalanceTimeout = cmp.Or(req.RebalanceTimeout, m.rebalanceTimeout)
	g.renewSession(m)
	g.mergeSince(req.Since)

	changed := req.Generation == JoinEpoch
	if topics := sortedSet(req.Topics); req.Topics != nil && !slices.Equal(topics, m.namedTopics) {
		m.namedTopics = topics
		changed = true
	}
	if req.Regexp != nil && *req.Regexp != m.regexp() {
		m.pattern = pattern
		changed = true
	}
	if m.kind == kindExternal && req.ServerAssignor != "" && m.protocol(req.ServerAssignor) == nil {
		m.protocols = []Protocol{{Name: req.ServerAssignor}}
		changed = true
	}
	if changed {
		g.onSubscribed(m)
	}

	if req.Rebalance {
		g.outdateTarget()
	}
	if req.NewEpoch && req.Generation == g.targetEpoch {
		// The member must not wait for the assignor, so the old target gets the new epoch.
		outdated := g.needsTarget()
		g.generation++
		g.announceTarget()
		if outdated {
			g.outdateTarget()
		}
	}
}

// advance brings the target up to date, reconciles m, and saves what a response would reveal. It may release the lock
// meanwhile.
func (g *group) advance(m *member, owned []kafka.TopicPartition) error {
	m.requests++
	if err := g.updateTarget(m); err != nil {
		return err
	}
	g.settleReassignments(m)
	g.reconcile(m, owned)

	if err := g.saveIfDue(); err != nil {
		m.revokeTimer.cancel() // it cannot be told what to give up
		return err
	}
	g.assertMayTell(m)
	return nil
}

// leaveByHeartbeat handles a heartbeat with LeaveEpoch or StaticLeaveEpoch.
func (g *group) leaveByHeartbeat(id Identity) error {
	m, err := g.identify(id)
	if err != nil {
		return err
	}
	if m.kind == kindClassic {
		return unknownMember(id.MemberID)
	}
	g.leaveOrDetach(m, id.Generation == StaticLeaveEpoch && m.isStatic())
	return nil
}

// leaveOrDetach ends a membership at the member's own request. With detach, a static member is only marked as away: its
// place and the partitions of its target wait for the next instance, until its session times out.
func (g *group) leaveOrDetach(m *member, detach bool) {
	m.local = nil
	if !detach {
		g.removeAndRebalance(m, kafka.ErrUnknownMember)
		return
	}

	m.away = true
	g.mayBeBusy = true
	if m.kind == kindExternal { // a local member is away after a restart anyway
		g.markChanged(m)
	}
	g.abandonAssignor(m)
	g.renewSession(m)

	g.unassign(m, m.partitions(isSurplus))
	g.reassignOrphans()
	g.trySave()
}

// GiveUp unassigns tps from a local member that is too busy to send a heartbeat, and returns the partitions that the member has yet to
// give up. It gives the member no new partitions.
func (c *Coordinator) GiveUp(id Identity, tps []kafka.TopicPartition) (surplus []kafka.TopicPartition) {
	g, _ := c.lockGroup(id.Group, false) // the next heartbeat reports errors
	if g == nil {
		return nil
	}
	defer g.unlock()

	m, err := g.checkEpoch(id, true)
	if err != nil {
		return nil
	}
	g.unassign(m, tps)
	return m.partitions(isSurplus)
}
