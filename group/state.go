package group

import (
	"slices"
	"sync"
	"time"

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

func (s State) String() string {
	return [...]string{"Empty", "PreparingRebalance", "CompletingRebalance", "Stable", "Dead"}[s]
}

// chanMutex is a mutex that may be held during a disk sync. Unlike with sync.Mutex, virtual time advances while a
// goroutine waits for it.
type chanMutex chan struct{}

func (g chanMutex) Lock()   { g <- struct{}{} }
func (g chanMutex) Unlock() { <-g }

// group is the in-memory state of one consumer group.
type group struct {
	c    *Coordinator
	name string

	mu           chanMutex
	callbacks    []func()             // run after mu is released
	evicted      bool                 // removed from the coordinator's map
	state        State                // Empty or Stable in an incremental group
	protocolType string               // "" until the first member joins
	protocol     string               // the assignor of this generation
	generation   int32                // or the group epoch
	members      []*member            // in order of arrival
	ids          map[string]*member   // members by id
	instances    map[string]*member   // static members by instance id
	pending      map[string]*deadline // member ids that were issued and have not joined yet
	dirty        bool                 // there is a change to save
	emptySince   int64                // ms; 0: not empty
	since        map[string]int64     // see HeartbeatResponse.Since; copy on write
	incremental  bool                 // it follows KIP-848, or did before it became empty

	// In an incremental group:
	targetEpoch int32 // the group epoch that the members' targets are for
	reserved    int32 // after a restart, new epochs are above this one
	assigning   *assignorRun
	owners      map[kafka.TopicPartition][]*member
	topics      map[string]Topic // see lookUpTopics; replaced, never changed
	changes     int64            // Topics.Changes when topics was read
	lending

	// In a classic group:
	leader string
	timer  deadline // bounds the current phase of a rebalance
	// inInitialDelay is set while the first rebalance waits for more members. The wait can grow by delayLeft.
	inInitialDelay bool
	initialDelay   time.Duration
	delayLeft      time.Duration
	arrived        bool // a member has joined since the timer was set
}

// kind says how a member talks to the coordinator.
type kind int8

const (
	kindClassic kind = iota // Join, Sync and Heartbeat, from another process
	kindRemote              // ConsumerHeartbeat, from another process
	kindLocal               // ConsumerHeartbeat, from this process
)

// member is a member of a group.
type member struct {
	id, instance, client, host, rack string
	kind                             kind
	rebalanceTimeout                 time.Duration
	sessionTimeout                   time.Duration
	protocols                        []Protocol // only those of a classic member have metadata
	session                          deadline   // off while local is set

	// In an incremental group:
	local *Local // set while a local member is not away
	away  bool   // a static member has closed, and may come back
	interest
	progress

	// Of a classic member:
	assignment []byte       // in a classic group
	isNew      bool         // it has not been in a generation yet
	synced     bool         // it has asked for the assignment of this generation
	joining    func(Joined) // the callback of its waiting Join
	syncing    func(Synced) // the callback of its waiting Sync
	rejoin     deadline     // in an incremental group: for the Join or Sync that it owes
}

func (m *member) is(x *member) bool { return m == x }

func newGroup(c *Coordinator, name string) *group {
	g := &group{
		c: c, name: name, mu: make(chanMutex, 1), pending: map[string]*deadline{},
		owners: map[kafka.TopicPartition][]*member{}, ids: map[string]*member{}, instances: map[string]*member{},
	}
	g.timer.init(c.o.Wheel, g.locker(), g.onPhaseTimeout)
	g.lendTimer.init(c.o.Wheel, g.locker(), g.lendOrphans)
	return g
}

func (g *group) newMember(id, instance string) *member {
	m := &member{id: id, instance: instance}
	m.held, m.missing = map[kafka.TopicPartition]*holding{}, map[kafka.TopicPartition]time.Time{}
	m.session.init(g.c.o.Wheel, g.locker(), func() { g.expire(m) })
	m.revocation.init(g.c.o.Wheel, g.locker(), func() { g.onRebalanceTimeout(m, "give up partitions") })
	m.rejoin.init(g.c.o.Wheel, g.locker(), func() { g.onRebalanceTimeout(m, "rejoin") })
	return m
}

// unlock releases the lock, then runs the queued callbacks.
func (g *group) unlock() {
	callbacks := g.callbacks
	g.callbacks = nil
	g.mu.Unlock()
	for _, fn := range callbacks {
		fn()
	}
}

// locker returns the group's lock as a sync.Locker, for timers.
func (g *group) locker() sync.Locker { return groupLocker{g} }

type groupLocker struct{ g *group }

func (l groupLocker) Lock()   { l.g.mu.Lock() }
func (l groupLocker) Unlock() { l.g.unlock() }

func (g *group) byID(id string) *member             { return g.ids[id] }
func (g *group) byInstance(instance string) *member { return g.instances[instance] }

func (g *group) add(m *member) {
	g.members, g.ids[m.id] = append(g.members, m), m
	if m.instance != "" {
		g.instances[m.instance] = m
	}
}

// remove removes a member. Its waiting calls get err.
func (g *group) remove(m *member, err error) {
	m.session.cancel()
	m.rejoin.cancel()
	g.answerJoin(m, Joined{Err: err, MemberID: m.id, Generation: -1})
	g.answerSync(m, Synced{Err: err})
	g.members = slices.DeleteFunc(g.members, m.is)
	delete(g.ids, m.id)
	delete(g.instances, m.instance)
	if g.leader == m.id {
		g.leader = ""
	}
	if g.incremental {
		m.target = nil
		g.drop(m, m.partitions(isHeld))
		g.abandonAssignor(m)
		g.notify(m)
	}
}

func (g *group) answerJoin(m *member, j Joined) {
	if done := m.joining; done != nil {
		m.joining = nil
		g.callbacks = append(g.callbacks, func() { done(j) })
	}
}

func (g *group) answerSync(m *member, s Synced) {
	if done := m.syncing; done != nil {
		m.syncing = nil
		g.callbacks = append(g.callbacks, func() { done(s) })
	}
}

// renewSession restarts a member's session timeout, unless it is local or waits in Join or Sync.
func (g *group) renewSession(m *member) {
	if m.local == nil && m.joining == nil && m.syncing == nil {
		m.session.set(m.sessionTimeout)
	}
}

// expire runs when a member's session times out.
func (g *group) expire(m *member) {
	if g.byID(m.id) != m {
		return
	}
	if m.syncing != nil || m.joining != nil && !m.isNew {
		return
	}
	g.c.o.Logger.Info("removing consumer group member: session timed out", "group", g.name, "member", m.id, "instance",
		m.instance)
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
		_ = g.updateTarget(nil)
		// Without transient members, give up the reserved epochs. A restart then changes nothing.
		g.dirty = g.dirty || !slices.ContainsFunc(g.members, (*member).isTransient)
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

func (g *group) setEmpty() {
	g.state, g.protocol, g.leader, g.since, g.loans, g.orphans = Empty, "", "", nil, nil, nil
	g.generation++
	g.emptySince = g.c.o.Now()
	g.dirty = true
	g.timer.cancel()
	g.lendTimer.cancel()
}

// selectProtocol returns the protocol that most members of a classic group prefer among those that all support.
func (g *group) selectProtocol() string { return g.voteAmong(func(*member) bool { return true }) }

// compatible reports whether the protocol type matches and all classic members but except support one of ps.
func (g *group) compatible(protocolType string, ps []Protocol, except *member) bool {
	if len(g.members) > 0 && g.protocolType != protocolType {
		return false
	}
	for _, p := range ps {
		if g.supported(p.Name, func(m *member) bool { return m != except && m.kind == kindClassic }) {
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
func (g *group) maxRebalanceTimeout() (d time.Duration) {
	for _, m := range g.members {
		d = max(d, m.rebalanceTimeout)
	}
	return d
}

// close fails all waiting calls and stops the timers.
func (g *group) close() {
	for len(g.members) > 0 {
		g.remove(g.members[0], kafka.ErrClosed)
	}
	for id := range g.pending {
		g.forgetPending(id)
	}
	g.lendTimer.cancel()
	g.timer.cancel()
	g.evicted = true
	g.state = Dead
}
