package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// memberState is a consumer's state in the group protocol.
type memberState int8

const (
	memberUnjoined memberState = iota // not a member
	memberJoining                     // waits for the JoinGroup response
	memberSyncing                     // waits for the SyncGroup response
	memberStable                      // has its assignment
)

// membership is the consumer's side of the group protocol, guarded by the consumer's lock. Only the polling goroutine
// advances it, in pollCoordinator. Any goroutine may end it.
type membership struct {
	state      memberState
	id         string // "" until the coordinator assigns one
	generation int32  // generation of the current assignment; -1: none
	// joinedGeneration is from the last JoinGroup response; -1: none. It is ahead of generation until the new assignment
	// is applied.
	joinedGeneration int32
	since            map[string]int64 // by topic: partitions created after this change are read from the start
	attempt          int              // number of the last request; see groupResponses
	needsRejoin      bool             // the member must send another JoinGroup
	revokeAll        bool             // the member must give up all partitions and rejoin; see harness.Rebalance
	isLeader         bool
	// topics is the subscription sent to the coordinator. counts, on the leader, holds the partition counts of all
	// members' topics in the assignment. Both were last checked when the broker's topic change counter was changes.
	topics          []string
	counts          map[string]int32
	changes         int64
	backoff         time.Duration // delay after a request that the coordinator could not persist
	backoffUntil    time.Time
	pendingLeaves   []group.Identity // former identities for which LeaveGroup is still to be sent
	previouslyOwned []TopicPartition // revoked for the rebalance in progress
	lost            []TopicPartition // lost, and not yet reported to the listener
	fatal           error            // set once another instance has fenced this one
	evicted         *PollTimeoutError
	// unreadEnds holds the assigned ends of the partitions in previouslyOwned that no poll has read.
	unreadEnds map[*broker.Partition]assignedEnd
}

// advanceGeneration moves id to the generation that has just begun and reports whether it did. That is safe while the
// consumer still has the assignment of id's generation, including all of cs: no other member owns those partitions
// until this one applies its next assignment.
func (c *consumer) advanceGeneration(id *group.Identity, cs []broker.Commit) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := &c.mu.member
	if m.id != id.MemberID || m.generation != id.Generation {
		return false
	}
	for _, o := range cs {
		if pc := c.mu.byTP[o.Partition.TopicPartition()]; pc == nil || pc.p != o.Partition {
			return false
		}
	}
	switch m.state {
	case memberSyncing:
		id.Generation = m.joinedGeneration
		return true
	case memberJoining:
		if j, _ := c.responses.latest(); j != nil && j.Err == nil {
			id.Generation = j.Generation
			return true
		}
	}
	return false
}

// needsMembership reports whether the consumer has to be a member of its group; c.mu is held.
func (c *consumer) needsMembership() bool { return c.c.Group != "" && !c.mu.sub.empty() }

// identity returns the consumer's identity in its group; c.mu is held.
func (c *consumer) identity() group.Identity {
	m := &c.mu.member
	if m.id == "" {
		return group.Identity{Group: c.c.Group, Generation: -1}
	}
	return group.Identity{Group: c.c.Group, MemberID: m.id, InstanceID: c.c.InstanceID, Generation: m.generation}
}

// pollCoordinator performs the group steps that are due (join, sync, revoke) and never blocks on other members.
// c.polling is held.
func (c *consumer) pollCoordinator(ctx context.Context) error {
	if c.c.Group == "" {
		return nil
	}
	for {
		step, err := c.nextStep()
		if step == nil || err != nil {
			return err
		}
		if err := step(ctx); err != nil {
			return err
		}
	}
}

// nextStep returns the group step that is due, or nil if there is none yet.
func (c *consumer) nextStep() (step func(context.Context) error, err error) {
	if err := c.lockToPoll(); err != nil {
		return nil, err
	}
	defer c.mu.Unlock()
	m := &c.mu.member
	switch {
	case len(m.lost) > 0:
		return c.notifyLost, nil
	case m.evicted != nil:
		err, m.evicted = m.evicted, nil
		return nil, err
	case m.fatal != nil:
		return nil, m.fatal
	case !c.needsMembership():
		return nil, nil
	case m.backingOff():
		return nil, nil
	}
	switch {
	case m.state == memberUnjoined:
		return c.sendJoin, nil
	case m.state != memberStable && !c.responses.arrived(m.state):
		return nil, nil
	case m.state == memberJoining:
		return c.onJoined, nil
	case m.state == memberSyncing:
		return c.onSynced, nil
	case c.rebalanceNotified.Swap(false):
		return c.heartbeat, nil
	case m.changes != c.e.b.Changes():
		return c.onTopicsChanged, nil
	case m.needsRejoin || m.revokeAll:
		return c.rejoin, nil
	}
	return nil, nil
}

func (m *membership) backingOff() bool { return m.backoff > 0 && time.Now().Before(m.backoffUntil) }

// heartbeatDue reports whether the next poll would answer notifyRebalance; c.mu is held.
func (c *consumer) heartbeatDue() bool {
	return c.rebalanceNotified.Load() && c.mu.member.state == memberStable && !c.mu.member.backingOff()
}

// notifyRebalance is the coordinator's callback that asks for a heartbeat. Local members send no periodic ones: they
// share the coordinator's process, and MaxPollInterval detects a stuck member.
func (c *consumer) notifyRebalance() {
	c.rebalanceNotified.Store(true)
	c.waiter.Wake()
}

// rejoin revokes partitions and joins again. A cooperative consumer revokes only the topics that it no longer
// subscribes to; an eager one revokes everything.
func (c *consumer) rejoin(ctx context.Context) error {
	c.mu.Lock()
	topics := c.subscribedTopics()
	var revoked []TopicPartition
	for _, pc := range c.mu.partitions {
		if !c.cooperative || c.mu.member.revokeAll || !slices.Contains(topics, pc.tp.Topic) {
			revoked = append(revoked, pc.tp)
			c.keepAssignedEnd(pc)
		}
	}
	if len(revoked) > 0 { // otherwise keep the list from an unfinished rebalance
		c.mu.member.previouslyOwned = revoked
	}
	c.mu.member.revokeAll = false
	attempt := c.mu.member.attempt
	c.mu.Unlock()
	if ended, err := c.revoke(ctx, revoked, attempt); ended || err != nil {
		return err
	}
	return c.sendJoin(ctx)
}

// revoke commits the positions, calls the listener and removes tps from the assignment. ended reports that the
// membership ended or restarted meanwhile, so attempt is stale. If ctx ends before the commit, nothing changes and the
// next poll retries.
func (c *consumer) revoke(ctx context.Context, tps []TopicPartition, attempt int) (ended bool, err error) {
	if len(tps) > 0 {
		c.initLatestPositions()
		if err := c.commitBeforeRevoke(ctx); err != nil {
			if ctx.Err() != nil {
				return false, ctx.Err()
			}
			c.e.o.Logger.Warn("cannot commit offsets before revoking partitions", "group", c.c.Group, "error", err)
		}
		c.callListener(RebalanceListener.Revoked, tps)
	}
	c.mu.Lock() // even if Close has begun, so that it does not revoke them again
	defer c.mu.Unlock()
	c.setAssignment(c.assignmentWithout(tps))
	return c.mu.member.attempt != attempt, nil
}

// assignmentWithout returns the assigned partitions except tps; c.mu is held.
func (c *consumer) assignmentWithout(tps []TopicPartition) (ps []*broker.Partition) {
	for _, pc := range c.mu.partitions {
		if !slices.Contains(tps, pc.tp) {
			ps = append(ps, pc.p)
		}
	}
	return ps
}

// sendJoin sends the JoinGroup request for the next generation.
func (c *consumer) sendJoin(context.Context) error {
	if err := c.lockToPoll(); err != nil {
		return err
	}
	m := &c.mu.member
	m.changes = c.e.b.Changes() // read before the topics, so that a concurrent change is seen next time
	m.topics = c.subscribedTopics()
	m.needsRejoin = false
	attempt := c.startRequest(memberJoining)
	owned := m.previouslyOwned
	if c.cooperative {
		owned = c.assigned()
	}
	r := group.JoinRequest{
		Group: c.c.Group, MemberID: m.id, InstanceID: c.c.InstanceID, ClientID: c.c.Group, ProtocolType: group.ConsumerProtocol,
		SessionTimeout: c.c.SessionTimeout, RebalanceTimeout: c.c.MaxPollInterval, Notify: c.notifyRebalance,
		Since:  c.mu.sub.subscribedSince(m.topics),
		Synced: func(s group.Synced) { c.onResponse(attempt, func(a *groupResponses) { a.synced = &s }) },
	}
	for _, a := range c.assignors {
		s := group.NewSubscription(a, m.topics, owned, m.generation)
		if !c.cooperative && a.Name() != group.Sticky().Name() {
			s.Owned = nil
		}
		r.Protocols = append(r.Protocols, group.Protocol{Name: a.Name(), Metadata: s.Append(nil)})
	}
	c.mu.Unlock()
	c.rebalanceNotified.Store(false)
	id := c.e.b.JoinGroup(r, func(j group.Joined) {
		c.onResponse(attempt, func(a *groupResponses) { a.joined = &j })
	})
	c.mu.Lock()
	defer c.unlockAndSendLeaves()
	switch {
	case id == "":
	case m.attempt == attempt:
		m.id = id
		c.startPollTimer()
	case m.id != id: // another goroutine ended the membership before the id was known
		m.pendingLeaves = append(m.pendingLeaves, group.Identity{Group: c.c.Group, MemberID: id})
	}
	return nil
}

// onJoined handles the JoinGroup response. The leader computes the assignment, and every member then waits for its
// share.
func (c *consumer) onJoined(context.Context) error {
	c.mu.Lock()
	m := &c.mu.member
	j, _ := c.responses.latest()
	if j == nil || m.state != memberJoining { // the membership ended meanwhile
		c.mu.Unlock()
		return nil
	}
	if j.Err != nil {
		defer c.unlockAndSendLeaves()
		return c.handleGroupError(j.Err)
	}
	m.id, m.joinedGeneration, m.since = j.MemberID, j.Generation, j.Since
	m.isLeader = j.Leader == j.MemberID
	if !m.isLeader || j.SkipAssignment {
		m.state, m.counts = memberSyncing, nil // the join already requested the assignment
		if m.isLeader {
			// A static leader has returned. Partitions may have been added while it was away.
			m.counts = assignedPartitionCounts(j.Members)
			m.needsRejoin = m.needsRejoin || c.partitionCountsChanged()
		}
		c.mu.Unlock()
		return nil
	}
	attempt := c.startRequest(memberSyncing)
	r := group.SyncRequest{Identity: c.identity()}
	r.Generation = m.joinedGeneration
	c.mu.Unlock()
	var err error
	var counts map[string]int32
	if r.Assignments, counts, err = c.computeAssignment(j); err != nil {
		c.mu.Lock()
		defer c.unlockAndSendLeaves()
		if m.attempt == attempt {
			c.loseAndLeaveGroup() // other members take over the partitions
		}
		return err
	}
	c.mu.Lock()
	if m.attempt == attempt {
		m.counts = counts
	}
	c.mu.Unlock()
	c.e.b.SyncGroup(r, func(s group.Synced) {
		c.onResponse(attempt, func(a *groupResponses) { a.synced = &s })
	})
	return nil
}

// onSynced handles the SyncGroup response and applies the assignment.
func (c *consumer) onSynced(ctx context.Context) error {
	c.mu.Lock()
	m := &c.mu.member
	_, s := c.responses.latest()
	if s == nil || m.state != memberSyncing { // the membership ended meanwhile
		c.mu.Unlock()
		return nil
	}
	attempt, generation := m.attempt, m.joinedGeneration
	tps, err := group.ParseAssignment(s.Assignment)
	if err = errors.Join(s.Err, err); err != nil {
		defer c.unlockAndSendLeaves()
		return c.handleGroupError(err)
	}
	want := map[TopicPartition]*broker.Partition{}
	for _, tp := range tps {
		if p, err := c.e.b.Partition(tp); err == nil { // skip deleted partitions
			want[tp] = p
		}
	}
	var added, revoked []TopicPartition
	for tp, p := range want {
		if pc := c.mu.byTP[tp]; pc == nil || pc.p != p {
			added = append(added, tp)
		}
	}
	for tp, pc := range c.mu.byTP {
		if want[tp] != pc.p {
			revoked = append(revoked, tp)
		}
	}
	slices.SortFunc(added, TopicPartition.Compare)
	slices.SortFunc(revoked, TopicPartition.Compare)
	c.mu.Unlock()
	if ended, err := c.revoke(ctx, revoked, attempt); ended || err != nil {
		return err
	}
	if err := c.lockToPoll(); err != nil {
		return err
	}
	if m.attempt != attempt {
		c.mu.Unlock()
		return nil
	}
	old := c.mu.byTP
	var ps []*broker.Partition
	for _, p := range want {
		ps = append(ps, p)
	}
	c.setAssignment(ps)
	m.unreadEnds = nil
	for tp, pc := range c.mu.byTP {
		since, wanted := m.since[tp.Topic]
		pc.fromStart = pc.fromStart || old[tp] != pc && wanted && pc.p.CreatedAtChange() > since
	}
	m.state, m.generation, m.previouslyOwned, m.backoff = memberStable, generation, nil, 0
	// A second rebalance gives the revoked partitions to their new owners.
	m.needsRejoin = m.needsRejoin || c.cooperative && len(revoked) > 0
	c.mu.Unlock()
	c.callListener(RebalanceListener.Assigned, added)
	return nil
}

// Backoff after a request that the coordinator could not persist. It doubles each time (retry.backoff.ms,
// retry.backoff.max.ms).
const (
	rejoinBackoff    = 100 * time.Millisecond
	rejoinBackoffMax = time.Second
)

// handleGroupError updates the membership after an error from the coordinator; c.mu is held. If it returns nil, the
// next step runs at once.
func (c *consumer) handleGroupError(err error) error {
	m := &c.mu.member
	switch {
	case errors.Is(err, kafka.ErrFenced):
		c.loseMembership()
		m.fatal = err
		return nil
	case errors.Is(err, kafka.ErrRebalance):
		m.state, m.needsRejoin = memberStable, true
		return nil
	case errors.Is(err, kafka.ErrUnknownMember):
		if c.c.InstanceID == "" { // a rebalance timed out on it; a static member may have been removed explicitly
			m.evicted = c.reportPollTimeout(max(time.Since(c.mu.activity.last), c.c.MaxPollInterval))
		}
		c.loseMembership()
		return nil
	case errors.Is(err, kafka.ErrIllegalGeneration):
		c.loseAndLeaveGroup()
		return nil
	}
	if isTransient(err) { // back off, or all members would spin for as long as the store is down
		m.backoff = min(max(2*m.backoff, rejoinBackoff), rejoinBackoffMax)
		m.backoffUntil = time.Now().Add(m.backoff)
		c.e.b.Wheel().Schedule(&c.rejoinTimer, m.backoff)
	}
	m.state, m.needsRejoin = memberStable, true
	if m.id == "" {
		m.state = memberUnjoined
	}
	return err
}

// heartbeat asks the coordinator why it notified the consumer.
func (c *consumer) heartbeat(context.Context) error {
	c.mu.Lock()
	id := c.identity()
	id.Generation = c.mu.member.joinedGeneration
	c.mu.Unlock()
	err := c.e.b.Heartbeat(id)
	if err == nil || errors.Is(err, kafka.ErrClosed) {
		return err
	}
	c.mu.Lock()
	defer c.unlockAndSendLeaves()
	if c.mu.member.id != id.MemberID {
		return nil
	}
	return c.handleGroupError(err)
}

// onTopicsChanged checks whether a change of topics requires a rebalance.
func (c *consumer) onTopicsChanged(context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := &c.mu.member
	m.changes = c.e.b.Changes()
	if !slices.Equal(c.subscribedTopics(), m.topics) {
		m.needsRejoin = true
	}
	m.needsRejoin = m.needsRejoin || m.isLeader && c.partitionCountsChanged()
	// The partitions of a deleted topic are lost. A new topic of the same name is a different topic, which the group
	// assigns afresh.
	var gone []TopicPartition
	for _, pc := range c.mu.partitions {
		if p, err := c.e.b.Partition(pc.tp); err != nil || p != pc.p {
			gone = append(gone, pc.tp)
		}
	}
	if len(gone) > 0 {
		m.lost = append(m.lost, gone...)
		m.needsRejoin = true
		c.setAssignment(c.assignmentWithout(gone))
	}
	return nil
}

// computeAssignment runs the group's assignor on the leader. It also returns the partition counts that it used.
func (c *consumer) computeAssignment(j *group.Joined) (assignments map[string][]byte, counts map[string]int32, err error) {
	i := slices.IndexFunc(c.assignors, func(a group.Assignor) bool { return a.Name() == j.Protocol })
	if i < 0 {
		return nil, nil, fmt.Errorf("%w: %s", kafka.ErrInconsistentProtocol, kafka.Printable(j.Protocol))
	}
	var members []group.Member
	counts = map[string]int32{}
	for _, m := range j.Members {
		s, err := group.ParseSubscription(m.Metadata)
		if err != nil {
			c.e.o.Logger.Warn("cannot parse subscription; the member gets no partitions", "group", c.c.Group, "member", m.ID,
				"error", err)
		}
		members = append(members, group.Member{
			ID: m.ID, InstanceID: m.InstanceID, Topics: s.Topics, UserData: s.UserData, Owned: s.Owned, Generation: s.Generation,
		})
		for _, t := range s.Topics {
			counts[t] = c.partitionCount(t)
		}
	}
	existing := map[string]int32{}
	for t, n := range counts {
		if n > 0 {
			existing[t] = n
		}
	}
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("%w: assignor %s panicked: %v",
				kafka.ErrInconsistentProtocol, kafka.Printable(j.Protocol), v)
		}
	}()
	assignments = map[string][]byte{}
	for id, tps := range group.Assign(c.assignors[i], members, existing) {
		assignments[id] = group.AppendAssignment(nil, tps)
	}
	return assignments, counts, nil
}

// assignedPartitionCounts returns the partition count of each subscribed topic in the existing assignment.
func assignedPartitionCounts(members []group.JoinedMember) map[string]int32 {
	counts := map[string]int32{}
	for _, m := range members {
		s, _ := group.ParseSubscription(m.Metadata) // the leader that computed the assignment saw any error
		for _, t := range s.Topics {
			counts[t] = max(counts[t], 0)
		}
		tps, _ := group.ParseAssignment(m.Assignment)
		for _, tp := range tps {
			counts[tp.Topic] = max(counts[tp.Topic], tp.Partition+1)
		}
	}
	return counts
}

// partitionCountsChanged reports whether a topic's partition count differs from that in the assignment; c.mu is held.
func (c *consumer) partitionCountsChanged() bool {
	for t, n := range c.mu.member.counts {
		if c.partitionCount(t) != n {
			return true
		}
	}
	return false
}

// partitionCount returns the number of partitions of a topic, or 0 if it does not exist.
func (c *consumer) partitionCount(topic string) int32 {
	t, err := c.e.b.Topic(topic)
	if err != nil {
		return 0
	}
	return int32(len(t.Partitions()))
}

// groupResponses receives the coordinator's responses. It has its own leaf lock, because another consumer's goroutine
// may deliver a response.
type groupResponses struct {
	sync.Mutex
	attempt int // responses to other attempts are stale
	joined  *group.Joined
	synced  *group.Synced
}

// expect discards the stored responses and accepts only those to attempt.
func (a *groupResponses) expect(attempt int) {
	a.Lock()
	defer a.Unlock()
	a.attempt, a.joined, a.synced = attempt, nil, nil
}

// arrived reports whether the response awaited in state p has arrived.
func (a *groupResponses) arrived(p memberState) bool {
	a.Lock()
	defer a.Unlock()
	return p == memberJoining && a.joined != nil || p == memberSyncing && a.synced != nil
}

// latest returns the responses to the last request without consuming them.
func (a *groupResponses) latest() (*group.Joined, *group.Synced) {
	a.Lock()
	defer a.Unlock()
	return a.joined, a.synced
}

// onResponse stores a response unless it is stale, and wakes the poll.
func (c *consumer) onResponse(attempt int, store func(a *groupResponses)) {
	c.responses.Lock()
	if c.responses.attempt == attempt {
		store(&c.responses)
	}
	c.responses.Unlock()
	c.waiter.Wake()
}

// startRequest enters state p and returns the number of the new request; c.mu is held.
func (c *consumer) startRequest(p memberState) (attempt int) {
	m := &c.mu.member
	m.attempt++
	m.state = p
	c.responses.expect(m.attempt)
	return m.attempt
}

// loseMembership marks all partitions as lost and ends a membership that the coordinator no longer knows; c.mu is held.
func (c *consumer) loseMembership() {
	m := &c.mu.member
	m.lost = append(m.lost, c.assigned()...)
	c.resetMembership()
	c.setAssignment(nil)
}

// loseAndLeaveGroup is loseMembership plus a LeaveGroup request. The caller holds c.mu and releases it with
// unlockAndSendLeaves.
func (c *consumer) loseAndLeaveGroup() {
	id := c.identity()
	c.loseMembership()
	c.mu.member.pendingLeaves = append(c.mu.member.pendingLeaves, id)
}

// resetMembership returns to the unjoined state; c.mu is held.
func (c *consumer) resetMembership() {
	m := &c.mu.member
	c.startRequest(memberUnjoined) // makes outstanding responses stale
	m.id, m.generation, m.joinedGeneration, m.isLeader, m.needsRejoin, m.previouslyOwned = "", -1, -1, false, false, nil
	m.unreadEnds = nil
	c.stopPollTimer()
}

// leaveGroup ends the membership. The caller holds c.mu and releases it with unlockAndSendLeaves.
func (c *consumer) leaveGroup() {
	id := c.identity()
	c.resetMembership()
	c.mu.member.pendingLeaves = append(c.mu.member.pendingLeaves, id)
}

// unlockAndSendLeaves releases c.mu and then sends the pending LeaveGroup requests, which wait for the disk.
func (c *consumer) unlockAndSendLeaves() {
	left := c.mu.member.pendingLeaves
	c.mu.member.pendingLeaves = nil
	c.mu.Unlock()
	for _, id := range left {
		c.sendLeave(id)
	}
}

// sendLeave sends LeaveGroup if id is a member. A static member keeps its place.
func (c *consumer) sendLeave(id group.Identity) {
	if id.MemberID == "" {
		return
	}
	err := c.e.b.LeaveGroup(id, c.c.InstanceID != "")
	if err != nil && !errors.Is(err, kafka.ErrUnknownMember) && !errors.Is(err, kafka.ErrClosed) {
		c.e.o.Logger.Warn("cannot leave consumer group", "group", id.Group, "member", id.MemberID, "error", err)
	}
}
