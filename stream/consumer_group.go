package stream

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// membership is the consumer's side of the group protocol, guarded by the consumer's lock. Only the polling goroutine
// advances it, in pollCoordinator. Any goroutine may end it.
type membership struct {
	id        string // "" unless it is a member, or is joining
	epoch     int32  // of the current assignment; -1: none
	revokeAll bool   // the member must give up all partitions and take them again; see harness.Rebalance
	// rewound is set when the member has given up partitions that it will get back. It reads them again only in a new epoch,
	// which fences commits of offsets from the first reading.
	rewound bool
	// topics is the resolved subscription, and changes is the counter of topicWatch at the time it was resolved.
	topics        []string
	changes       int64
	subscriber    *broker.Subscriber // nil until the subscription has been stored
	isStored      bool               // the subscription has not changed since
	backoff       time.Duration      // delay after a request that the coordinator could not persist
	backoffUntil  time.Time
	pendingLeaves []group.Identity // former identities that the coordinator still counts as members
	lost          []TopicPartition // lost, and not yet reported to the listener
	fatal         error            // set once another instance has fenced this one
	evicted       *PollTimeoutError
	// unreadEnds holds the assigned ends of partitions that were revoked unread and are about to come back.
	unreadEnds map[*broker.Partition]assignedEnd
	givenUp    map[TopicPartition]int64 // the positions at which revokeIdle gave partitions up
}

// needsMembership reports whether the consumer has to be a member of its group; c.mu is held.
func (c *consumer) needsMembership() bool { return c.c.Group != "" && !c.mu.sub.empty() }

// identity returns the consumer's identity in its group; c.mu is held.
func (c *consumer) identity() group.Identity {
	m := &c.mu.member
	if m.id == "" {
		return group.Identity{Group: c.c.Group, Generation: -1}
	}
	return group.Identity{Group: c.c.Group, MemberID: m.id, InstanceID: c.c.InstanceID, Generation: m.epoch}
}

// pollCoordinator performs the group steps that are due, and never blocks on other members. c.polling is held.
func (c *consumer) pollCoordinator(ctx context.Context) error {
	if c.c.Group == "" {
		return nil
	}
	c.busySince.Store(notBusy)
	for {
		step, err := c.nextStep()
		if step == nil || err != nil {
			return err
		}
		if hook := c.e.b.Injection.BeforeGroupStep; hook != nil {
			hook()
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
	case !c.needsMembership() || m.backingOff():
		return nil, nil
	case m.changes != c.topicWatch.Changes():
		return c.onTopicsChanged, nil
	case !m.isStored && !c.e.o.ReadOnly:
		return c.storeSubscription, nil
	case m.id == "" || c.needsHeartbeat.Load():
		return c.heartbeat, nil
	}
	return nil, nil
}

func (m *membership) backingOff() bool { return m.backoff > 0 && time.Now().Before(m.backoffUntil) }

// heartbeatDue reports whether the next poll would send a heartbeat; c.mu is held.
func (c *consumer) heartbeatDue() bool {
	return c.needsHeartbeat.Load() && c.needsMembership() && !c.mu.member.backingOff()
}

// requestHeartbeat makes the next poll send a heartbeat, and wakes a waiting poll. surplus means that the member has partitions
// to give up. The coordinator calls it too. Local members send no periodic heartbeats: they share the coordinator's process, and
// MaxPollInterval detects a stuck member.
func (c *consumer) requestHeartbeat(surplus bool) {
	c.needsHeartbeat.Store(true)
	c.waiter.Wake()
	if surplus && c.revokesInBackground {
		c.hasSurplus.Store(true)
		go c.revokeIdle()
	}
}

// storeSubscription stores the subscription in the broker, so that the group can recognise new partitions after a restart.
func (c *consumer) storeSubscription(context.Context) error {
	if err := c.lockToPoll(); err != nil {
		return err
	}
	m := &c.mu.member
	selection, previous := c.mu.sub.selection(), m.subscriber
	m.isStored = true
	c.mu.Unlock()
	subscriber, err := c.e.b.Subscriptions.Subscribe(c.c.Group, selection, previous)
	c.mu.Lock()
	defer c.unlockAndSendLeaves()
	m.subscriber = subscriber
	if err != nil {
		m.isStored = false
		return c.handleGroupError(err)
	}
	if c.mu.closed {
		c.leaveSubscribers()
	}
	return nil
}

// leaveSubscribers tells the broker that the consumer is no longer a running subscriber of its group. The stored subscription remains.
// c.mu is held.
func (c *consumer) leaveSubscribers() {
	m := &c.mu.member
	m.subscriber.Leave()
	m.subscriber = nil
	m.isStored = false
}

// heartbeat joins the group or reports the owned partitions, and acts on the response.
func (c *consumer) heartbeat(ctx context.Context) error {
	if err := c.lockToPoll(); err != nil {
		return err
	}
	r := c.heartbeatRequest()
	c.mu.Unlock()
	resp, err := c.sendHeartbeat(r)
	c.mu.Lock()
	m := &c.mu.member
	if m.id != r.MemberID { // the membership ended meanwhile, and its leave may have come before this join
		m.pendingLeaves = append(m.pendingLeaves, r.Identity)
		c.unlockAndSendLeaves()
		return nil
	}
	if err != nil {
		defer c.unlockAndSendLeaves()
		return c.handleGroupError(err)
	}
	m.backoff = 0
	c.mu.Unlock()
	if c.local.Planner != nil {
		c.local.Planner.Follow(resp.Plan)
	}
	return c.reconcile(ctx, &resp)
}

// heartbeatRequest returns the next request; c.mu is held.
func (c *consumer) heartbeatRequest() group.HeartbeatRequest {
	m := &c.mu.member
	c.hasSurplus.Store(false)
	c.needsHeartbeat.Store(false)
	if m.id == "" {
		m.id = group.NewMemberID(cmp.Or(c.c.InstanceID, c.c.Group))
		c.startPollTimer()
	}
	c.mu.subscribedEnds.expireAfter(c.c.MaxPollInterval)
	r := group.HeartbeatRequest{
		Identity: c.identity(), ClientID: c.c.Group, Local: &c.local, Rebalance: m.revokeAll, NewEpoch: m.rewound,
		SessionTimeout: c.c.SessionTimeout, RebalanceTimeout: c.c.MaxPollInterval,
		Topics: append([]string{}, m.topics...), Since: c.mu.sub.subscribedSince(m.topics),
		Owned: append([]TopicPartition{}, c.assigned()...),
	}
	if c.needsRebalance.Swap(false) {
		r.Rebalance = true
	}
	r.Generation = max(r.Generation, group.JoinEpoch)
	return r
}

func (c *consumer) sendHeartbeat(r group.HeartbeatRequest) (group.HeartbeatResponse, error) {
	if slices.ContainsFunc(c.local.Assignors, isCustom) {
		defer c.beginUserCallback()()
	}
	return c.e.b.Groups().ConsumerHeartbeat(r)
}

// reconcile moves the assignment towards the one in resp. If partitions have to be revoked, it does only that, and the next
// heartbeat tells the coordinator. Otherwise it adds the new partitions.
func (c *consumer) reconcile(ctx context.Context, resp *group.HeartbeatResponse) error {
	if err := c.lockToPoll(); err != nil {
		return err
	}
	m := &c.mu.member
	if m.id != resp.MemberID || c.loseDeleted() {
		c.mu.Unlock()
		return nil
	}
	want := map[TopicPartition]*broker.Partition{}
	var added []TopicPartition
	for _, tp := range resp.Assignment {
		if p, err := c.e.b.Catalog.Partition(tp); err == nil && p.Topic().ID() == resp.Topics[tp.Topic].ID {
			want[tp] = p
			if c.mu.byTP[tp] == nil {
				added = append(added, tp)
			}
		}
	}
	if revoked := c.toRevoke(want, len(added) > 0); len(revoked) > 0 {
		c.needsHeartbeat.Store(true)
		c.mu.Unlock()
		return c.revoke(ctx, revoked)
	}
	if len(added) > 0 {
		c.setAssignment(slices.Collect(maps.Values(want)))
	}
	for _, tp := range added {
		delete(m.givenUp, tp)
		pc := c.mu.byTP[tp]
		since, ok := resp.Since[tp.Topic]
		pc.fromStart = ok && pc.p.CreatedAtChange() > since
	}
	m.epoch = resp.Epoch
	m.rewound = false
	m.unreadEnds = nil
	c.mu.Unlock()
	c.callListener(RebalanceListener.Assigned, added)
	return nil
}

// toRevoke returns the partitions to revoke before the assignment can become want; c.mu is held. With an eager assignor that is
// all partitions, because the listener expects to lose all at each change and then to be given its whole assignment.
func (c *consumer) toRevoke(want map[TopicPartition]*broker.Partition, gains bool) []TopicPartition {
	revoked := slices.DeleteFunc(c.assigned(), func(tp TopicPartition) bool { return want[tp] != nil })
	all := c.mu.member.revokeAll || (c.eager && (gains || len(revoked) > 0))
	c.mu.member.revokeAll = false
	if !all || len(c.mu.partitions) == 0 {
		return revoked
	}
	c.mu.member.rewound = true
	for _, pc := range c.mu.partitions {
		c.keepAssignedEnd(pc)
	}
	return c.assigned()
}

// revoke commits the positions, calls the listener and removes tps from the assignment. If ctx ends before the commit,
// nothing changes and the next poll retries.
func (c *consumer) revoke(ctx context.Context, tps []TopicPartition) error {
	c.initStartPositions()
	if err := c.commitBeforeRevoke(ctx); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		c.e.o.Logger.Warn("cannot commit offsets before revoking partitions", "group", c.c.Group, "error", err)
	}
	c.callListener(RebalanceListener.Revoked, tps)
	c.mu.Lock() // even if Close has begun, so that it does not revoke them again
	defer c.mu.Unlock()
	kept := c.assignmentWithout(tps)
	c.warnOfLastPollLocked(kept) // Subscribe revokes between two polls
	c.setAssignment(kept)
	return nil
}

// assignmentWithout returns the assigned partitions except tps, which is sorted; c.mu is held.
func (c *consumer) assignmentWithout(tps []TopicPartition) (ps []*broker.Partition) {
	for _, pc := range c.mu.partitions {
		if _, found := slices.BinarySearchFunc(tps, pc.tp, TopicPartition.Compare); !found {
			ps = append(ps, pc.p)
		}
	}
	return ps
}

// handleGroupError updates the membership after an error from the coordinator; c.mu is held. If it returns nil, the
// next step runs at once.
func (c *consumer) handleGroupError(err error) error {
	m := &c.mu.member
	switch {
	case errors.Is(err, kafka.ErrFenced):
		c.loseMembership()
		m.fatal = err
		return nil
	case errors.Is(err, kafka.ErrUnknownMember): // an operator has removed it
		c.loseMembership()
		return nil
	case errors.Is(err, kafka.ErrClosed):
	case isTransient(err): // back off, or all members would spin for as long as the store is down
		m.backoff = client.RetryBackoff.Next(m.backoff)
		m.backoffUntil = time.Now().Add(m.backoff)
		c.e.b.Wheel().Schedule(&c.backoffTimer, m.backoff)
	default:
		c.loseAndLeaveGroup() // other members take over the partitions
	}
	c.needsHeartbeat.Store(true)
	return err
}

// onTopicsChanged resolves the subscription again. The heartbeat also shows new partitions to the coordinator.
func (c *consumer) onTopicsChanged(context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resolveSubscription()
	c.loseDeleted()
	return nil
}

// resolveSubscription updates the topics for the next heartbeat; c.mu is held.
func (c *consumer) resolveSubscription() {
	m := &c.mu.member
	m.changes = c.topicWatch.Changes() // read before the topics, so that a concurrent change is seen next time
	m.topics = c.subscribedTopics()
	c.needsHeartbeat.Store(true)
}

// loseDeleted marks the partitions of deleted topics as lost, and reports whether there were any; c.mu is held. A new
// topic of the same name is a different topic, which the group assigns afresh.
func (c *consumer) loseDeleted() bool {
	var gone []TopicPartition
	for _, pc := range c.mu.partitions {
		if p, err := c.e.b.Catalog.Partition(pc.tp); err != nil || p != pc.p {
			gone = append(gone, pc.tp)
		}
	}
	if len(gone) > 0 {
		c.mu.member.lost = append(c.mu.member.lost, gone...)
		c.setAssignment(c.assignmentWithout(gone))
		c.needsHeartbeat.Store(true)
	}
	return len(gone) > 0
}

// loseMembership marks all partitions as lost and ends a membership that the coordinator no longer knows; c.mu is held.
func (c *consumer) loseMembership() {
	m := &c.mu.member
	m.lost = append(m.lost, c.assigned()...)
	c.resetMembership()
	c.setAssignment(nil)
}

// loseAndLeaveGroup is loseMembership plus a leave. The caller holds c.mu and releases it with
// unlockAndSendLeaves.
func (c *consumer) loseAndLeaveGroup() {
	id := c.identity()
	c.loseMembership()
	c.mu.member.pendingLeaves = append(c.mu.member.pendingLeaves, id)
}

// resetMembership returns to the unjoined state; c.mu is held.
func (c *consumer) resetMembership() {
	m := &c.mu.member
	m.id = ""
	m.epoch = -1
	m.rewound = false
	m.unreadEnds = nil
	m.givenUp = nil
	c.leaveSubscribers()
	c.stopPollTimer()
}

// leaveGroup ends the membership. The caller holds c.mu and releases it with unlockAndSendLeaves.
func (c *consumer) leaveGroup() {
	id := c.identity()
	c.resetMembership()
	c.mu.member.pendingLeaves = append(c.mu.member.pendingLeaves, id)
}

// unlockAndSendLeaves releases c.mu and then sends the pending leaves, which may wait for the disk.
func (c *consumer) unlockAndSendLeaves() { c.unlockAndSendLeavesWithin(context.Background()) }

// unlockAndSendLeavesWithin is unlockAndSendLeaves, but stops waiting for a stalled disk when ctx ends. The leaves still take effect.
func (c *consumer) unlockAndSendLeavesWithin(ctx context.Context) {
	left := c.mu.member.pendingLeaves
	c.mu.member.pendingLeaves = nil
	c.mu.Unlock()
	for _, id := range left {
		_ = c.e.b.Disk().Detach(ctx, func() error {
			c.sendLeave(id)
			return nil
		})
	}
}

// sendLeave leaves the group if id is a member. A static member keeps its place.
func (c *consumer) sendLeave(id group.Identity) {
	if id.MemberID == "" {
		return
	}
	id.Generation = group.StaticLeaveEpoch
	_, _ = c.e.b.Groups().ConsumerHeartbeat(group.HeartbeatRequest{Identity: id}) // fails only if it is no member
}
