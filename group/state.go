package group

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// State is the state of a group. The names are Kafka's.
type State int8

const (
	// Empty: no members; committed offsets may exist.
	Empty State = iota
	// PreparingRebalance: waiting for members to join; in an incremental group, for the target or for members to give
	// up partitions.
	PreparingRebalance
	// CompletingRebalance: waiting for the leader's assignment; in an incremental group, for members to take partitions.
	CompletingRebalance
	// Stable: every member has, or can have, its assignment.
	Stable
	// Dead: the group does not exist.
	Dead
)

// String returns Kafka's name for the state.
func (s State) String() string {
	return [...]string{"Empty", "PreparingRebalance", "CompletingRebalance", "Stable", "Dead"}[s]
}

// group is the in-memory state of one consumer group.
type group struct {
	registry *registry
	options  *Options // the registry's
	name     string

	mu            chans.Mutex          // guards all that follows, and the members
	callbacks     []func()             // run after mu is released
	evicted       bool                 // removed from the coordinator's map
	state         State                // Empty or Stable in an incremental group
	protocolType  string               // "" until the first member joins
	protocol      string               // the assignor of this generation
	generation    int32                // or the group epoch
	members       []*member            // in order of arrival
	membersByID   map[string]*member   // members by id
	staticMembers map[string]*member   // static members by instance id
	pendingIDs    map[string]*deadline // member ids that were issued and have not joined yet
	dirty         bool                 // there is a change for which the whole group must be saved
	emptySince    int64                // ms; 0: not empty
	since         map[string]int64     // see HeartbeatResponse.Since; copy on write
	incremental   bool                 // it follows KIP-848, or did before it became empty
	amendments

	// In an incremental group:
	targetEpoch   int32                              // the group epoch that the members' targets are for
	reservedEpoch int32                              // after a restart, new epochs are above this one
	assigning     *assignorRun                       // set while an application's assignor runs
	owners        map[kafka.TopicPartition][]*member // only an application's assignor or an upgrade gives several
	topics        map[string]Topic                   // see lookUpTopics; replaced, never changed
	topicChanges  int64                              // Topics.Changes when topics was read
	plan          []byte                             // that goes with the target; nil without a Planner
	targetTime    time.Time                          // when the last target was set
	targetTimer   deadline                           // runs while the target is postponed
	reassigning

	// In a classic group:
	leader     string   // member id
	phaseTimer deadline // bounds the current phase of a rebalance
	// inInitialDelay is set while the first rebalance waits for more members. The wait can grow by delayLeft.
	inInitialDelay bool
	initialDelay   time.Duration
	delayLeft      time.Duration
	newArrival     bool // a member has joined since the timer was set
}

// kind says how a member talks to the coordinator.
type kind int8

const (
	kindClassic  kind = iota // Join, Sync and Heartbeat, from another process
	kindExternal             // ConsumerHeartbeat, from another process
	kindLocal                // ConsumerHeartbeat, from this process
)

// member is a member of a group.
type member struct {
	id         string
	instanceID string // of a static member; "" for a dynamic one
	clientID   string
	host       string
	rack       string
	kind       kind
	protocols  []Protocol // its assignors, preferred first; only those of a classic member have metadata
	indexed    []string   // its topics in the subscriberIndex
	joinedIn   int32      // see Coordinator.JoinedIn

	rebalanceTimeout time.Duration
	sessionTimeout   time.Duration
	sessionTimer     deadline // off while local is set

	// In an incremental group:
	local *Local // set while a local member is not away
	away  bool   // a static member has closed, and may come back
	interest
	progress

	// Of a classic member:
	assignment  []byte       // in a classic group
	isNew       bool         // it has not been in a generation yet
	mustRevoke  bool         // see RevokeAll
	synced      bool         // it has asked for the assignment of this generation
	waitingJoin func(Joined) // the callback of its waiting Join
	waitingSync func(Synced) // the callback of its waiting Sync
	rejoinTimer deadline     // in an incremental group: for the Join or Sync that it owes
}

func (m *member) is(other *member) bool { return m == other }

// isStatic reports whether the member has an instance id, by which a later instance can take its place.
func (m *member) isStatic() bool { return m.instanceID != "" }

// matchesInstance reports whether a request with this instance id can be for m. A request need not carry one.
func (m *member) matchesInstance(instanceID string) bool {
	return instanceID == "" || instanceID == m.instanceID
}

func newGroup(r *registry, name string) *group {
	g := &group{
		registry:      r,
		options:       &r.options,
		name:          name,
		mu:            make(chans.Mutex, 1),
		membersByID:   map[string]*member{},
		staticMembers: map[string]*member{},
		pendingIDs:    map[string]*deadline{},
		owners:        map[kafka.TopicPartition][]*member{},
	}
	g.initTimer(&g.phaseTimer, g.onPhaseTimeout)
	g.initTimer(&g.orphanTimer, g.reassignOrphans)
	g.initTimer(&g.targetTimer, g.onTargetDue)
	return g
}

// newMember returns a classic member that is not in the group yet; see add.
func (g *group) newMember(id, instanceID string) *member {
	m := &member{id: id, instanceID: instanceID, joinedIn: g.options.LeaderEpoch()}
	m.owned = map[kafka.TopicPartition]*ownership{}
	m.missing = map[kafka.TopicPartition]time.Time{}
	g.initTimer(&m.sessionTimer, func() { g.expire(m) })
	g.initTimer(&m.revokeTimer, func() { g.onRebalanceTimeout(m, "give up partitions") })
	g.initTimer(&m.rejoinTimer, func() { g.onRebalanceTimeout(m, "rejoin") })
	return m
}

// afterUnlock queues a callback, which may then call the coordinator.
func (g *group) afterUnlock(fn func()) { g.callbacks = append(g.callbacks, fn) }

// unlock releases the lock, then runs the queued callbacks.
func (g *group) unlock() {
	g.assertPhaseEnds()
	callbacks := g.callbacks
	g.callbacks = nil
	g.mu.Unlock()
	for _, fn := range callbacks {
		fn()
	}
}

// initTimer makes fn run at the deadline, with the group locked.
func (g *group) initTimer(d *deadline, fn func()) { d.init(g.options, groupLocker{g}, fn) }

// groupLocker is the group's lock as a sync.Locker. Its Unlock runs the queued callbacks.
type groupLocker struct{ group *group }

func (l groupLocker) Lock()   { l.group.mu.Lock() }
func (l groupLocker) Unlock() { l.group.unlock() }

// byID returns the member with this id, or nil.
func (g *group) byID(id string) *member { return g.membersByID[id] }

// byInstance returns the static member with this instance id, or nil.
func (g *group) byInstance(instanceID string) *member { return g.staticMembers[instanceID] }

// anyMember reports whether at least one member matches.
func (g *group) anyMember(match func(*member) bool) bool {
	return slices.ContainsFunc(g.members, match)
}

// runsIncrementally reports whether the group follows KIP-848 now. In an empty group, the next member decides.
func (g *group) runsIncrementally() bool { return g.incremental && len(g.members) > 0 }

// add lists a member. The caller starts the rebalance.
func (g *group) add(m *member) {
	g.members = append(g.members, m)
	g.membersByID[m.id] = m
	if m.isStatic() {
		g.staticMembers[m.instanceID] = m
	}
}

// remove removes a member, and starts no rebalance. Its waiting calls get err.
func (g *group) remove(m *member, err error) {
	m.sessionTimer.cancel()
	m.rejoinTimer.cancel()
	g.failJoin(m, err)
	g.answerSync(m, Synced{Err: err})

	if i := slices.Index(g.members, m); i >= 0 {
		g.members = slices.Delete(g.members, i, i+1)
	}
	g.setIndexed(m, nil)
	delete(g.membersByID, m.id)
	delete(g.staticMembers, m.instanceID)
	if g.leader == m.id {
		g.leader = ""
	}

	if g.incremental {
		m.target = nil
		g.drop(m, m.partitions(isOwned))
		g.abandonAssignor(m)
		g.notify(m)
	}
}

// answerJoin answers the member's waiting Join, if it has one.
func (g *group) answerJoin(m *member, answer Joined) {
	if done := m.waitingJoin; done != nil {
		m.waitingJoin = nil
		g.afterUnlock(func() { done(answer) })
	}
}

// failJoin answers the member's waiting Join with an error, if it has one.
func (g *group) failJoin(m *member, err error) {
	g.answerJoin(m, Joined{Err: err, MemberID: m.id, Generation: -1})
}

// answerSync answers the member's waiting Sync, if it has one.
func (g *group) answerSync(m *member, answer Synced) {
	if done := m.waitingSync; done != nil {
		m.waitingSync = nil
		g.afterUnlock(func() { done(answer) })
	}
}

// renewSession restarts a member's session timeout, unless it is local or waits in Join or Sync.
func (g *group) renewSession(m *member) {
	if m.local == nil && m.waitingJoin == nil && m.waitingSync == nil {
		m.sessionTimer.set(m.sessionTimeout)
	}
}

// expire removes a member whose session has timed out, unless the member is waiting for the group.
func (g *group) expire(m *member) {
	if g.byID(m.id) != m {
		return
	}
	// A member that waits for the group sends no heartbeats. Only the wait for a first generation has a limit.
	if m.waitingSync != nil || (m.waitingJoin != nil && !m.isNew) {
		return
	}
	g.options.Logger.Info("removing consumer group member: session timed out",
		"group", g.name, "member", m.id, "instance", m.instanceID)
	g.removeAndRebalance(m, kafka.ErrUnknownMember)
}

// removeAndRebalance removes a member and redistributes its partitions.
func (g *group) removeAndRebalance(m *member, err error) {
	g.remove(m, err)
	g.onMemberRemoved()
}

// onMemberRemoved starts a rebalance, or checks whether the current one can proceed.
func (g *group) onMemberRemoved() {
	switch {
	case g.incremental && len(g.members) == 0:
		g.becomeEmpty()
	case g.incremental:
		g.outdateTarget()
		_ = g.updateTarget(nil) // without a caller there is no error
		// Once the last transient member has gone, give up the reserved epochs. A restart then changes nothing.
		if g.savedHeader.transient && !g.anyMember((*member).isTransient) {
			g.dirty = true
		}
		g.trySave()
	case g.state == PreparingRebalance:
		g.tryCompleteJoin()
	default:
		g.prepareRebalance()
	}
}

// becomeEmpty moves the group to Empty after its last member has left.
func (g *group) becomeEmpty() {
	g.setEmpty()
	g.evictIfEmpty()
}

// setEmpty moves the group to Empty, without evicting it from memory. As in Kafka, the empty group has a generation of its own.
func (g *group) setEmpty() {
	g.state = Empty
	g.protocol = ""
	g.leader = ""
	g.since = nil
	g.reassigned = nil
	g.orphans = nil
	g.generation++
	g.emptySince = g.options.Now()
	g.dirty = true

	g.phaseTimer.cancel()
	g.orphanTimer.cancel()
	g.targetTimer.cancel()
}

// selectProtocol returns the protocol that most members of a classic group prefer among those that all support.
func (g *group) selectProtocol() string { return g.voteAmong(func(*member) bool { return true }) }

// compatible reports whether a classic member may join: the protocol type matches, and one of its protocols is supported
// by all classic members other than except.
func (g *group) compatible(protocolType string, protocols []Protocol, except *member) bool {
	if len(g.members) > 0 && g.protocolType != protocolType {
		return false
	}
	for _, p := range protocols {
		if g.allSupport(p.Name, func(m *member) bool { return m != except && m.kind == kindClassic }) {
			return true
		}
	}
	return false
}

// protocol returns the member's entry for a protocol, or nil if it does not support it.
func (m *member) protocol(name string) *Protocol {
	for i := range m.protocols {
		if m.protocols[i].Name == name {
			return &m.protocols[i]
		}
	}
	return nil
}

// maxRebalanceTimeout is how long a phase of a rebalance may take.
func (g *group) maxRebalanceTimeout() (longest time.Duration) {
	for _, m := range g.members {
		longest = max(longest, m.rebalanceTimeout)
	}
	return longest
}

// close fails all waiting calls and stops the timers.
func (g *group) close() {
	for len(g.members) > 0 {
		g.remove(g.members[0], kafka.ErrClosed)
	}
	for id := range g.pendingIDs {
		g.forgetPending(id)
	}
	g.orphanTimer.cancel()
	g.targetTimer.cancel()
	g.phaseTimer.cancel()
	g.evicted = true
	g.state = Dead
}
