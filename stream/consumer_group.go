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

// memberState is where a consumer stands in its group.
type memberState int8

const (
	memberUnjoined memberState = iota // not a member
	memberJoining                     // waits for the answer to its Join
	memberSyncing                     // waits for the answer to its Sync
	memberStable                      // has its assignment
)

// membership is a consumer's side of the group protocol. The consumer's lock guards it; only the goroutine that polls
// moves it on, step by step (attend), and everybody may end it.
type membership struct {
	state      memberState
	id         string // "" until the group has given one
	generation int32  // of the assignment, -1: none
	// that the group has begun with this member, -1: none. Later than generation until its assignment has been taken up
	joinedGeneration int32
	since            map[string]int64 // by topic: partitions that were made later are read from their first record
	attempt          int              // number of the last request; see answers
	needsRejoin      bool             // join again, for a reason of the consumer's own
	isLeader         bool
	// topics is what the consumer said that it subscribes to, counts, for the leader, how many partitions the topics of
	// all members have in the assignment; as of changes.
	topics          []string
	counts          map[string]int32
	changes         int64
	backoff         time.Duration // after the last request, which the group could not write down: until then no other one
	backoffUntil    time.Time
	pendingLeaves   []group.Identity // members that the consumer has ceased to be, and the group does not know
	previouslyOwned []TopicPartition // what was given up for the rebalance that goes on
	lost            []TopicPartition // what was taken away, and the listener has not heard of
	fatal           error            // another instance has taken the place
	evicted         *PollTimeoutError
}

// advanceGeneration puts the generation that has begun in the place of id's, if the consumer is still in that one: it has not
// taken up the next assignment, and until it does nobody else has what it has, cs among it. It reports whether that is
// so.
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

// identity says who the consumer is; c.mu is held.
func (c *consumer) identity() group.Identity {
	m := &c.mu.member
	if m.id == "" {
		return group.Identity{Group: c.c.Group, Generation: -1}
	}
	return group.Identity{Group: c.c.Group, MemberID: m.id, InstanceID: c.c.InstanceID, Generation: m.generation}
}

// pollCoordinator does what the group and the topics ask for, as far as it goes without waiting for others. c.polling is held.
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

// nextStep returns what is to be done next, nil if there is nothing, or only to wait.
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
	case m.backoff > 0 && time.Now().Before(m.backoffUntil):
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
	case m.needsRejoin:
		return c.rejoin, nil
	}
	return nil, nil
}

// notifyRebalance is what the group calls when there is something to ask it for.
func (c *consumer) notifyRebalance() {
	c.rebalanceNotified.Store(true)
	c.waiter.Wake()
}

// rejoin joins again: what goes elsewhere is given up before, all of it unless the group is cooperative.
func (c *consumer) rejoin(ctx context.Context) error {
	c.mu.Lock()
	topics := c.subscribedTopics()
	var revoked []TopicPartition
	for _, pc := range c.mu.partitions {
		if !c.cooperative || !slices.Contains(topics, pc.tp.Topic) {
			revoked = append(revoked, pc.tp)
		}
	}
	if len(revoked) > 0 { // else they were given up for a rebalance that has not come to its end
		c.mu.member.previouslyOwned = revoked
	}
	attempt := c.mu.member.attempt
	c.mu.Unlock()
	if ended, err := c.revoke(ctx, revoked, attempt); ended || err != nil {
		return err
	}
	return c.sendJoin(ctx)
}

// revoke commits where the consumer stands, tells the listener, and takes partitions out of the assignment. ended:
// meanwhile the membership has ended, or begun anew, and attempt is not the last request any more. A context that ends
// before the commit leaves everything as it is, to be done by the next poll.
func (c *consumer) revoke(ctx context.Context, tps []TopicPartition, attempt int) (ended bool, err error) {
	if len(tps) > 0 {
		if err := c.commitBeforeRevoke(ctx); err != nil {
			if ctx.Err() != nil {
				return false, ctx.Err()
			}
			c.e.o.Logger.Warn("cannot commit offsets before revoking partitions", "group", c.c.Group, "error", err)
		}
		c.callListener(RebalanceListener.Revoked, tps)
	}
	c.mu.Lock() // also when Close has begun, which is not to tell of them again
	defer c.mu.Unlock()
	c.setAssignment(c.assignmentWithout(tps))
	return c.mu.member.attempt != attempt, nil
}

// assignmentWithout is the assignment but for some partitions; c.mu is held.
func (c *consumer) assignmentWithout(tps []TopicPartition) (ps []*broker.Partition) {
	for _, pc := range c.mu.partitions {
		if !slices.Contains(tps, pc.tp) {
			ps = append(ps, pc.p)
		}
	}
	return ps
}

// sendJoin sends the request for the next generation.
func (c *consumer) sendJoin(context.Context) error {
	if err := c.lockToPoll(); err != nil {
		return err
	}
	m := &c.mu.member
	m.changes = c.e.b.Changes() // before the topics: one that is missed now is seen next time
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
	case m.id != id: // it has been ended meanwhile, by somebody who did not know the id
		m.pendingLeaves = append(m.pendingLeaves, group.Identity{Group: c.c.Group, MemberID: id})
	}
	return nil
}

// onJoined goes on when the next generation has begun: the leader makes the assignment, and everybody waits for its
// own.
func (c *consumer) onJoined(context.Context) error {
	c.mu.Lock()
	m := &c.mu.member
	j, _ := c.responses.latest()
	if j == nil || m.state != memberJoining { // ended meanwhile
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
		m.state, m.counts = memberSyncing, nil // the Join has asked for it
		if m.isLeader {                        // come back: partitions may have been added while it was away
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
			c.loseAndLeaveGroup() // others get it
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

// onSynced takes over the assignment.
func (c *consumer) onSynced(ctx context.Context) error {
	c.mu.Lock()
	m := &c.mu.member
	_, s := c.responses.latest()
	if s == nil || m.state != memberSyncing { // ended meanwhile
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
		if p, err := c.e.b.Partition(tp); err == nil { // else it has been deleted since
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
	for tp, pc := range c.mu.byTP {
		since, wanted := m.since[tp.Topic]
		pc.fromStart = pc.fromStart || old[tp] != pc && wanted && pc.p.CreatedAtChange() > since
	}
	m.state, m.generation, m.previouslyOwned, m.backoff = memberStable, generation, nil, 0
	// What has been given up is somebody else's in the generation after this one.
	m.needsRejoin = m.needsRejoin || c.cooperative && len(revoked) > 0
	c.mu.Unlock()
	c.callListener(RebalanceListener.Assigned, added)
	return nil
}

// How long a member waits before it asks again for what the group could not write down; twice as long each time
// (retry.backoff.ms, retry.backoff.max.ms).
const (
	rejoinBackoff    = 100 * time.Millisecond
	rejoinBackoffMax = time.Second
)

// handleGroupError is what the consumer does when the group answers with an error; c.mu is held. A nil result goes on at once.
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
		if c.c.InstanceID == "" { // it was waited for in vain; others may have been taken out by somebody
			m.evicted = c.reportPollTimeout(max(time.Since(c.mu.activity.last), c.c.MaxPollInterval))
		}
		c.loseMembership()
		return nil
	case errors.Is(err, kafka.ErrIllegalGeneration):
		c.loseAndLeaveGroup()
		return nil
	}
	if isTransient(err) { // tried again later: at once, all members would do so together, for as long as the store is down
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

// heartbeat finds out why the group has summoned the consumer.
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

// onTopicsChanged finds out what it means for the assignment that topics have changed.
func (c *consumer) onTopicsChanged(context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := &c.mu.member
	m.changes = c.e.b.Changes()
	if !slices.Equal(c.subscribedTopics(), m.topics) {
		m.needsRejoin = true
	}
	m.needsRejoin = m.needsRejoin || m.isLeader && c.partitionCountsChanged()
	// A topic that was deleted takes its partitions with it; one of the same name that is there by now is another one,
	// which the group gives to somebody anew.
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

// computeAssignment is the leader's work.
func (c *consumer) computeAssignment(j *group.Joined) (assignments map[string][]byte, counts map[string]int32, err error) {
	i := slices.IndexFunc(c.assignors, func(a group.Assignor) bool { return a.Name() == j.Protocol })
	if i < 0 {
		return nil, nil, fmt.Errorf("%w: %s", kafka.ErrInconsistentProtocol, j.Protocol)
	}
	var members []group.Member
	counts = map[string]int32{}
	for _, m := range j.Members {
		s, err := group.ParseSubscription(m.Metadata)
		if err != nil {
			c.e.o.Logger.Warn("cannot parse subscription; the member gets no partitions", "group", c.c.Group, "member", m.ID, "error", err)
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
			err = fmt.Errorf("%w: assignor %s panicked: %v", kafka.ErrInconsistentProtocol, j.Protocol, v)
		}
	}()
	assignments = map[string][]byte{}
	for id, tps := range group.Assign(c.assignors[i], members, existing) {
		assignments[id] = group.AppendAssignment(nil, tps)
	}
	return assignments, counts, nil
}

// assignedPartitionCounts is how many partitions each topic that a member subscribes to has in an assignment that stands.
func assignedPartitionCounts(members []group.JoinedMember) map[string]int32 {
	counts := map[string]int32{}
	for _, m := range members {
		s, _ := group.ParseSubscription(m.Metadata) // whoever made the assignment has met the error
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

// partitionCountsChanged reports whether topics do not have the partitions any more that they have in the assignment; c.mu is
// held.
func (c *consumer) partitionCountsChanged() bool {
	for t, n := range c.mu.member.counts {
		if c.partitionCount(t) != n {
			return true
		}
	}
	return false
}

// partitionCount is how many partitions a topic has; 0: it is not there.
func (c *consumer) partitionCount(topic string) int32 {
	t, err := c.e.b.Topic(topic)
	if err != nil {
		return 0
	}
	return int32(len(t.Partitions()))
}

// groupResponses is where the group's answers arrive. It has a lock of its own, which is held for nothing else: the goroutine
// that brings an answer may be another consumer's.
type groupResponses struct {
	sync.Mutex
	attempt int // answers to others come too late
	joined  *group.Joined
	synced  *group.Synced
}

// expect makes the answers those to a new request.
func (a *groupResponses) expect(attempt int) {
	a.Lock()
	defer a.Unlock()
	a.attempt, a.joined, a.synced = attempt, nil, nil
}

// arrived reports whether the answer that a phase waits for has come.
func (a *groupResponses) arrived(p memberState) bool {
	a.Lock()
	defer a.Unlock()
	return p == memberJoining && a.joined != nil || p == memberSyncing && a.synced != nil
}

// latest returns what has been answered to the last request, until there is another one.
func (a *groupResponses) latest() (*group.Joined, *group.Synced) {
	a.Lock()
	defer a.Unlock()
	return a.joined, a.synced
}

// onResponse takes an answer of the group, unless it comes too late.
func (c *consumer) onResponse(attempt int, store func(a *groupResponses)) {
	c.responses.Lock()
	if c.responses.attempt == attempt {
		store(&c.responses)
	}
	c.responses.Unlock()
	c.waiter.Wake()
}

// startRequest begins a new request; c.mu is held.
func (c *consumer) startRequest(p memberState) (attempt int) {
	m := &c.mu.member
	m.attempt++
	m.state = p
	c.responses.expect(m.attempt)
	return m.attempt
}

// loseMembership ends the membership without leaving: the group does not know this member any more. c.mu is held.
func (c *consumer) loseMembership() {
	m := &c.mu.member
	m.lost = append(m.lost, c.assigned()...)
	c.resetMembership()
	c.setAssignment(nil)
}

// loseAndLeaveGroup is lose that leaves the group; c.mu is held, until unlock.
func (c *consumer) loseAndLeaveGroup() {
	id := c.identity()
	c.loseMembership()
	c.mu.member.pendingLeaves = append(c.mu.member.pendingLeaves, id)
}

// resetMembership makes the consumer a member of nothing; c.mu is held.
func (c *consumer) resetMembership() {
	m := &c.mu.member
	c.startRequest(memberUnjoined) // answers that are still to come are nobody's
	m.id, m.generation, m.joinedGeneration, m.isLeader, m.needsRejoin, m.previouslyOwned = "", -1, -1, false, false, nil
	c.stopPollTimer()
}

// leaveGroup ends the membership; c.mu is held, until unlock.
func (c *consumer) leaveGroup() {
	id := c.identity()
	c.resetMembership()
	c.mu.member.pendingLeaves = append(c.mu.member.pendingLeaves, id)
}

// unlockAndSendLeaves lets go of c.mu, and then has the group know who has left it: that waits for the disk.
func (c *consumer) unlockAndSendLeaves() {
	left := c.mu.member.pendingLeaves
	c.mu.member.pendingLeaves = nil
	c.mu.Unlock()
	for _, id := range left {
		c.sendLeave(id)
	}
}

// sendLeave tells the group that a member leaves, if it is one. A static one keeps its place.
func (c *consumer) sendLeave(id group.Identity) {
	if id.MemberID == "" {
		return
	}
	err := c.e.b.LeaveGroup(id, c.c.InstanceID != "")
	if err != nil && !errors.Is(err, kafka.ErrUnknownMember) && !errors.Is(err, kafka.ErrClosed) {
		c.e.o.Logger.Warn("cannot leave consumer group", "group", id.Group, "member", id.MemberID, "error", err)
	}
}
