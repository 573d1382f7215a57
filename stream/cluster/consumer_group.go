package cluster

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// This file has the part of a group membership that runs in polls. The consumer's lock is held, unless a function takes it.

func (c *consumer) Group() stream.GroupMetadata {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.identity()
}

// identity returns the consumer's GroupMetadata; mu is held. Outside the group the generation is -1.
func (c *consumer) identity() stream.GroupMetadata {
	g := stream.GroupMetadata{Group: c.config.Group, InstanceID: c.config.InstanceID, Generation: -1}
	switch m := c.mu.member; {
	case m == nil:
	case m.placeholder != nil && m.placeholder.generation >= 0:
		g.MemberID = m.placeholder.id
		g.Generation = m.placeholder.generation
	case m.id != "":
		if id, generation := m.group.GroupMetadata(); id == m.id {
			g.MemberID = id
			g.Generation = generation
		}
	}
	return g
}

// pollCoordinator performs the group steps that are due, and never waits for other members; turn is held.
func (c *consumer) pollCoordinator(ctx context.Context) error {
	if !c.usesGroup(c.mu.subscription) || c.mu.fenced != nil || c.mu.closing {
		return c.mu.fenced
	}

	// The first poll, or the first after the member was lost, starts a new membership.
	if c.mu.member == nil {
		if err := c.startMember(ctx); err != nil {
			return err
		}
	}

	// Each step that releases mu may lose the member, so that is checked again after it.
	m := c.mu.member
	if m == nil {
		return nil
	}
	m.checkID()
	if m.current() && m.changed {
		return c.applyAssignment(ctx, m)
	}
	return nil
}

// startMember starts a membership; turn is held.
func (c *consumer) startMember(ctx context.Context) error {
	classic := c.mu.classic
	if !classic {
		c.unlocked(func() { classic = c.conn.prefersClassic(ctx, c.config.Group) })
	}
	if c.mu.closing {
		return kafka.ErrClosed
	}
	if ctx.Err() != nil { // the answer above means nothing
		return ctx.Err()
	}

	m, err := c.newMember(classic)
	if err != nil {
		return err
	}
	c.mu.member = m
	c.mu.lastPoll = time.Now()
	c.mu.watchers++
	go m.watch()
	c.followSubscription()
	return nil
}

// followSubscription tells franz-go what has changed in the subscription and its topics; turn is held.
func (c *consumer) followSubscription() {
	m := c.mu.member
	s := c.mu.subscription
	if m == nil || !c.usesGroup(s) {
		return
	}
	s.startJoin(c.config.MaxPollInterval)
	if !m.started && len(s.partitions()) == 0 {
		m.keepPlaceholder(s.topics)
		return
	}
	m.started = true
	m.endPlaceholder(true)
	if !m.current() {
		return
	}

	before := m.topics
	m.topics = map[string][16]byte{}
	for _, name := range s.topics {
		t := s.metadata[name]
		if t.leaders != nil {
			t.id = cmp.Or(t.id, hiddenTopicID)
		}
		m.topics[name] = t.id
	}

	// franz-go accepts a topic that was created again only after it has forgotten the old one.
	var dropped, added []string
	for name, old := range before {
		if id, stays := m.topics[name]; !stays || (id != old && old != noTopicID) {
			dropped = append(dropped, name)
		}
	}
	rebalance := c.countsAreOld(m)
	for name, id := range m.topics {
		old, known := before[name]
		if known && old == id {
			continue
		}
		added = append(added, name)
		m.settled = false
		m.changed = true

		// franz-go joins again only for a topic that exists.
		rebalance = rebalance || (m.classic && m.accepted && id == noTopicID)

		// KIP-848 assigns partitions by topic id, but franz-go reports topic names. So a reported assignment may belong to the
		// deleted topic, until franz-go has handled a heartbeat that was sent after this point.
		if old != noTopicID && !m.classic {
			m.trustedAt = m.answers + 3
		}
	}

	if rebalance {
		m.counts = nil
	}
	c.unlocked(func() {
		m.group.PurgeTopicsFromConsuming(dropped...)
		m.group.AddConsumeTopics(added...)
		if rebalance {
			m.group.ForceRebalance()
		}
	})
}

var (
	noTopicID     [16]byte      // of a topic that does not exist
	hiddenTopicID = [16]byte{1} // of one that exists, on a broker that has no topic ids
)

// countsAreOld reports whether m leads a classic group in which a topic of any member has gained partitions, or has
// come or gone.
func (c *consumer) countsAreOld(m *member) bool {
	s := c.mu.subscription
	for topic, n := range m.counts {
		looked := s.pattern != nil || slices.Contains(s.asked, topic)
		if looked && !m.joining && int(n) != len(s.metadata[topic].leaders) {
			return true
		}
	}
	return false
}

// applyAssignment makes the group's assignment the consumer's own: it revokes what has moved away, and adds what is
// new; turn is held.
func (c *consumer) applyAssignment(ctx context.Context, m *member) error {
	c.mu.subscription.expireIn(0) // the group may know newer partitions, or that a topic is gone
	if err := c.followTopics(ctx); err != nil {
		return err
	}
	m.changed = false
	if moved := without(partitionsOf(c.mu.partitions), m.assignment); len(moved) > 0 {
		if c.eager {
			m.revoked = maps.Clone(c.mu.partitions)
		}
		c.logCommit(c.revoke(ctx, moved))
	}

	_ = c.notifyLost(ctx)
	if !m.current() || m.answers < m.trustedAt {
		m.changed = true
		return nil
	}

	added := c.add(c.assignable(m))
	if c.startsAtEnd() {
		_ = c.initPositions(ctx) // before the listener can produce; the poll tries again
	}
	if m.current() && m.id != "" {
		c.notify(stream.RebalanceListener.Assigned, added)
	}
	return nil
}

// assignable returns the member's partitions that this consumer's metadata shows. followTopics waits for the others.
func (c *consumer) assignable(m *member) []stream.TopicPartition {
	unknown := without(m.assignment, c.mu.subscription.partitions())
	return without(m.assignment, unknown)
}

// joinIfAlone starts to join, and waits for the assignment unless other members must poll first; turn is held.
func (c *consumer) joinIfAlone(ctx context.Context) (err error) {
	var g stream.GroupInfo
	c.unlocked(func() { g, err = c.conn.describeGroup(ctx, c.config.Group) })
	if err != nil && !errors.Is(err, kafka.ErrUnknownGroup) {
		return err
	}

	// An earlier instance of a static member does not count: this one replaces it.
	self := c.identity()
	alone := !slices.ContainsFunc(g.Members, func(m stream.MemberInfo) bool {
		return m.MemberID != self.MemberID && (m.InstanceID == "" || m.InstanceID != self.InstanceID)
	})

	// The wait counts as a poll, so that MaxPollInterval does not run out.
	c.mu.polls++
	defer func() {
		c.mu.polls--
		c.mu.lastPoll = time.Now()
	}()
	// Kafka holds an empty group's first join for 3 s. A longer wait means that another member has come.
	for deadline := time.Now().Add(5 * time.Second); ; {
		changed := c.mu.changed.Next()
		if err := c.pollCoordinator(ctx); err != nil {
			return err
		}
		if !alone || c.hasJoined() || time.Until(deadline) <= 0 {
			return nil
		}
		c.unlocked(func() { chans.SleepUnless(ctx, min(time.Until(deadline), retryInterval), changed) })
		if err := c.checkPollable(ctx); err != nil {
			return err
		}
	}
}

// hasJoined reports whether the only member of a group has all that it will get.
func (c *consumer) hasJoined() bool {
	m := c.mu.member
	if m == nil || !c.usesGroup(c.mu.subscription) {
		return !c.usesGroup(c.mu.subscription)
	}
	if m.placeholder != nil {
		return m.placeholder.settled
	}
	missing := without(c.mu.subscription.partitions(), partitionsOf(c.mu.partitions))
	return len(missing) == 0 || (m.settled && !m.changed)
}

// revoke gives up partitions in order: commit, listener, removal. It returns the commit's error; turn is held.
func (c *consumer) revoke(ctx context.Context, tps []stream.TopicPartition) (err error) {
	_ = c.notifyLost(ctx)
	if len(tps) == 0 {
		return nil
	}
	err = c.autoCommit(ctx)
	tps = without(tps, c.mu.lost) // the member may have been lost during the commit
	switch {
	case c.mu.member == nil:
	case c.mu.crashed: // many listeners commit in Revoked
		c.notify(stream.RebalanceListener.Lost, tps)
	default:
		c.notify(stream.RebalanceListener.Revoked, tps)
	}

	// The listener may have called CommitAsync. That commit must leave while the partitions are still owned.
	c.unlocked(func() { _ = c.commits.Flush(ctx) })
	if err == nil {
		c.warnOfLastPoll(ctx, tps)
	}
	c.remove(tps)
	return err
}

// notify calls a method of the listener, if there is one and tps is not empty; turn is held.
func (c *consumer) notify(method func(stream.RebalanceListener, []stream.TopicPartition), tps []stream.TopicPartition) {
	if c.config.Listener != nil && len(tps) > 0 {
		sorted := slices.SortedFunc(slices.Values(tps), stream.TopicPartition.Compare)
		c.callApplication(nil, func() { method(c.config.Listener, sorted) })
	}
}

// notifyLost tells the listener of partitions that were lost in the background. It has the signature of a step of
// pollOnce, and never fails.
func (c *consumer) notifyLost(context.Context) error {
	lost := c.mu.lost
	c.mu.lost = nil
	c.notify(stream.RebalanceListener.Lost, lost)
	return nil
}

// leave ends the membership, and tells the coordinator if announce is set. It releases mu meanwhile.
func (c *consumer) leave(announce bool) {
	if m := c.mu.member; m != nil {
		c.mu.member = nil
		c.mu.changed.Broadcast()
		m.end(announce)
	}
}

// announcesLeave reports whether the consumer tells the coordinator when it leaves. A static member normally does not, so that it
// gets its partitions back after a restart without a rebalance. The exception is a member that has had to give up partitions, since
// those get their next owner only in a rebalance.
func (c *consumer) announcesLeave() bool {
	m := c.mu.member
	return c.config.InstanceID == "" || (m != nil && m.needsRejoin && c.mu.fenced == nil)
}

// lose ends the membership without a chance to commit. The next poll joins again.
func (c *consumer) lose(cause error) {
	c.losePartitions()
	c.leave(c.announcesLeave())
	c.logLoss(cause)
}

// losePartitions removes all partitions. The next poll tells the listener.
func (c *consumer) losePartitions() {
	tps := partitionsOf(c.mu.partitions)
	c.mu.lost = append(c.mu.lost, tps...)
	c.remove(tps)
}

func (c *consumer) logLoss(cause error) {
	c.unlocked(func() {
		c.client.options.Logger.Warn("member lost its place in the consumer group",
			"group", kafka.Printable(c.config.Group), "error", cause)
	})
}
