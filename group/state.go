package group

import (
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// State is the state of a group. The names are Kafka's.
type State int8

const (
	// Empty: no members; committed offsets may exist.
	Empty State = iota
	// PreparingRebalance: waiting for members to join.
	PreparingRebalance
	// CompletingRebalance: waiting for the leader's assignment.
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

	mu                 chanMutex
	callbacks          []func() // run after mu is released
	evicted            bool     // removed from the coordinator's map
	state              State
	protocolType       string // "" until the first Join
	protocol           string // the assignor of this generation
	generation         int32
	assignedGeneration int32 // the last generation that got an assignment; -1: none
	leader             string
	members            []*member            // in order of arrival
	pending            map[string]*deadline // member ids that were issued and have not joined yet
	dirty              bool                 // the group has become empty, and that is not saved yet
	// timer bounds the current phase of a rebalance.
	timer deadline
	// inInitialDelay is set while the first rebalance waits for more members. The wait can grow by delayLeft.
	inInitialDelay bool
	initialDelay   time.Duration
	delayLeft      time.Duration
	arrived        bool             // a member has joined since the timer was set
	since          map[string]int64 // see Joined.Since; copy on write
	lastJoined     *member          // the member with the latest Join
	emptySince     int64            // ms; 0: not empty
}

// member is a member of a group.
type member struct {
	id, instance, client, host string
	rebalanceTimeout           time.Duration
	sessionTimeout             time.Duration
	protocols                  []Protocol
	assignment                 []byte
	notify                     func() // set while a local member is attached
	local                      bool
	isNew                      bool         // it has not been in a generation yet
	assignedGeneration         int32        // the last generation whose assignment it received; -1: none
	synced                     bool         // it has asked for the assignment of this generation
	joining                    func(Joined) // the callback of its waiting Join
	syncing                    func(Synced) // the callback of its waiting Sync
	syncAfterJoin              func(Synced) // JoinRequest.Synced of its last Join
	session                    deadline     // off for attached local members
}

func newGroup(c *Coordinator, name string) *group {
	g := &group{c: c, name: name, mu: make(chanMutex, 1), pending: map[string]*deadline{}, assignedGeneration: -1}
	g.timer.init(c.o.Wheel, g.locker(), g.onPhaseTimeout)
	return g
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

func (g *group) byID(id string) *member {
	for _, m := range g.members {
		if m.id == id {
			return m
		}
	}
	return nil
}

func (g *group) byInstance(instance string) *member {
	for _, m := range g.members {
		if instance != "" && m.instance == instance {
			return m
		}
	}
	return nil
}

// remove removes a member. Its waiting calls get err.
func (g *group) remove(m *member, err error) {
	m.session.cancel()
	g.answerJoin(m, Joined{Err: err, MemberID: m.id, Generation: -1})
	g.answerSync(m, Synced{Err: err})
	g.members = slices.DeleteFunc(g.members, func(x *member) bool { return x == m })
	if g.leader == m.id {
		g.leader = ""
	}
	if m.notify != nil {
		g.callbacks = append(g.callbacks, m.notify)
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

// renewSession restarts a member's session timeout, unless it is attached or waits in Join or Sync.
func (g *group) renewSession(m *member) {
	if m.notify == nil && m.joining == nil && m.syncing == nil {
		m.session.set(m.sessionTimeout)
	}
}

// expire runs when a member's session times out.
func (g *group) expire(m *member) {
	if g.byID(m.id) != m || m.notify != nil {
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
	switch g.state {
	case Stable, CompletingRebalance:
		g.prepareRebalance()
	case PreparingRebalance:
		g.tryCompleteJoin()
	}
}

// selectProtocol returns the protocol that most members prefer among those that all support. The preference of the
// oldest member breaks a tie.
func (g *group) selectProtocol() string {
	votes := map[string]int{}
	for _, m := range g.members {
		for _, p := range m.protocols {
			if g.allSupport(p.Name, nil) {
				votes[p.Name]++
				break
			}
		}
	}
	best := ""
	for _, m := range g.members {
		for _, p := range m.protocols {
			if votes[p.Name] > votes[best] {
				best = p.Name
			}
		}
	}
	return best
}

// allSupport reports whether all members other than except support a protocol.
func (g *group) allSupport(name string, except *member) bool {
	for _, m := range g.members {
		if m != except && m.protocol(name) == nil {
			return false
		}
	}
	return true
}

// compatible reports whether the protocol type matches and all members other than except support one of ps.
func (g *group) compatible(protocolType string, ps []Protocol, except *member) bool {
	if len(g.members) > 0 && g.protocolType != protocolType {
		return false
	}
	for _, p := range ps {
		if g.allSupport(p.Name, except) {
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
	for id, a := range g.pending {
		a.cancel()
		delete(g.pending, id)
	}
	g.timer.cancel()
	g.evicted = true
	g.state = Dead
}

// load initializes the group from its stored record.
func (g *group) load(r meta.Group) {
	g.protocolType, g.protocol, g.generation, g.leader, g.emptySince = r.Type, r.Protocol, r.Generation, r.Leader, r.EmptySince
	for _, w := range r.Members {
		m := g.newMember(w.ID, w.InstanceID)
		m.client, m.host, m.local = w.ClientID, w.Host, w.Local
		m.rebalanceTimeout = time.Duration(w.RebalanceTimeout) * time.Millisecond
		m.sessionTimeout = time.Duration(w.SessionTimeout) * time.Millisecond
		m.protocols = []Protocol{{r.Protocol, w.Metadata}}
		m.assignment, m.synced, m.assignedGeneration = w.Assignment, true, r.Generation
		g.members = append(g.members, m)
		g.state, g.assignedGeneration = Stable, r.Generation
		since := map[string]int64{}
		for _, t := range m.subscribed(r.Protocol) {
			since[t] = g.c.o.Since
		}
		g.mergeSince(since)
	}
}

// resume continues a group that had members when the previous process ended.
func (g *group) resume() {
	n := len(g.members)
	for _, m := range slices.Clone(g.members) {
		if m.local && m.instance == "" {
			g.remove(m, kafka.ErrUnknownMember)
		} else {
			m.session.set(m.sessionTimeout)
		}
	}
	if len(g.members) < n {
		g.prepareRebalance()
	}
}

// save writes the group to the store, durably if sync is set.
func (g *group) save(sync bool) error {
	r := meta.Group{
		Type: g.protocolType, Protocol: g.protocol, Generation: g.generation, Leader: g.leader, EmptySince: g.emptySince,
	}
	for _, m := range g.members {
		w := meta.GroupMember{ID: m.id, InstanceID: m.instance, ClientID: m.client, Host: m.host, Local: m.local,
			RebalanceTimeout: m.rebalanceTimeout.Milliseconds(), SessionTimeout: m.sessionTimeout.Milliseconds(),
			Assignment: m.assignment}
		if p := m.protocol(g.protocol); p != nil {
			w.Metadata = p.Metadata
		}
		r.Members = append(r.Members, w)
	}
	b := g.c.o.Store.NewBatch()
	if err := b.SetGroup(g.name, r); err != nil {
		return err
	}
	err := b.Commit(sync)
	if err == nil {
		g.dirty = false
	}
	return err
}
