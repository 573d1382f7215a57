package cluster

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// member is one membership in a group of the classic protocol. The consumer's lock guards it, and is held in this file
// unless a function takes it.
type member struct {
	ctx        context.Context // ends with the membership
	cancel     func()
	id         string
	generation int32
	lastHeard  time.Time // when the coordinator last confirmed the membership

	rejoin  bool     // the next poll starts a rebalance
	joining bool     // a goroutine is joining
	synced  bool     // assignment has not been applied yet
	topics  []string // of the last join

	assignment []stream.TopicPartition
	unknown    []stream.TopicPartition // assigned, but not in the metadata
	counts     map[string]int32        // on the leader: the partition counts behind the assignment
	// revoked holds the partitions given up for an eager rebalance. If one comes back without a committed offset,
	// ResetLatest must not skip what has arrived meanwhile.
	revoked map[stream.TopicPartition]*partitionConsumer
}

func (c *consumer) Group() stream.GroupMetadata {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.identity()
}

// identity is Group for a caller that holds mu. Outside the group the generation is -1.
func (c *consumer) identity() stream.GroupMetadata {
	g := stream.GroupMetadata{Group: c.config.Group, InstanceID: c.config.InstanceID, Generation: -1}
	if m := c.mu.member; m != nil {
		g.MemberID = m.id
		g.Generation = m.generation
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
		m := &member{generation: -1, rejoin: true}
		m.ctx, m.cancel = context.WithCancel(c.conn.Context())
		c.mu.member = m
		c.mu.lastPoll = time.Now()
		go c.heartbeats(m)
	}

	m := c.mu.member
	if m.synced {
		if err := c.applyAssignment(ctx, m); err != nil {
			return err
		}
	}

	// A join is due if the group is rebalancing or the subscription has changed. Each step that releases mu may lose
	// the member, so c.mu.member is compared again after it.
	if c.mu.member != m || m.joining || !m.rejoin && slices.Equal(m.topics, c.mu.subscription.topics) {
		return nil
	}

	// An eager assignor expects every member to have given up all partitions before it joins.
	if slices.ContainsFunc(c.config.Assignors, func(a stream.Assignor) bool { return !a.Cooperative() }) &&
		len(c.mu.partitions) > 0 {
		m.revoked = maps.Clone(c.mu.partitions)
		c.logCommit(c.revoke(ctx, partitionsOf(c.mu.partitions)))
	}

	if c.mu.member == m {
		c.mu.subscription.startJoin(c.config.MaxPollInterval)
		m.joining = true
		m.rejoin = false
		m.topics = c.mu.subscription.topics
		go c.join(m, c.joinRequest(m))
	}
	return nil
}

// applyAssignment makes the result of a rebalance the consumer's own: it revokes what has moved away, and adds what is
// new; turn is held.
func (c *consumer) applyAssignment(ctx context.Context, m *member) error {
	c.mu.subscription.expireIn(0) // the leader may know newer partitions
	if err := c.followTopics(ctx); err != nil {
		return err
	}
	m.synced = false
	if moved := without(partitionsOf(c.mu.partitions), m.assignment); len(moved) > 0 {
		m.rejoin = true // a second rebalance gives them to their new owners
		c.logCommit(c.revoke(ctx, moved))
	}

	_ = c.notifyLost(ctx)
	if c.mu.member != m {
		return nil
	}

	// Partitions that this consumer's metadata does not show yet are added later, by followTopics.
	unknown := without(m.assignment, c.mu.subscription.partitions())
	added := c.add(without(m.assignment, unknown))
	m.unknown = unknown
	maps.DeleteFunc(m.revoked, func(tp stream.TopicPartition, old *partitionConsumer) bool {
		return c.mu.partitions[tp] == nil || old.position < 0
	})

	if c.config.Reset == stream.ResetLatest {
		_ = c.initPositions(ctx) // before the listener can produce; the poll tries again
	}
	if c.mu.member == m {
		c.notify(stream.RebalanceListener.Assigned, added)
	}
	return nil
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
		changed := c.mu.changed.next()
		if err := c.pollCoordinator(ctx); err != nil {
			return err
		}
		if m := c.mu.member; !alone || m == nil || !m.joining || time.Until(deadline) <= 0 {
			return nil
		}
		c.unlocked(func() { awaitFor(ctx, changed, time.Until(deadline)) })
		if err := c.checkPollable(ctx); err != nil {
			return err
		}
	}
}

// revoke gives up partitions in order: commit, listener, removal. It returns the commit's error; turn is held.
func (c *consumer) revoke(ctx context.Context, tps []stream.TopicPartition) (err error) {
	_ = c.notifyLost(ctx)
	if len(tps) == 0 {
		return nil
	}
	err = c.autoCommit(ctx)
	switch {
	case c.mu.member == nil:
	case c.mu.crashed: // many listeners commit in Revoked
		c.notify(stream.RebalanceListener.Lost, tps)
	default:
		c.notify(stream.RebalanceListener.Revoked, tps)
	}

	// The listener may have called CommitAsync. That commit must leave while the partitions are still owned.
	c.unlocked(func() { _ = c.commits.Flush(ctx) })
	c.remove(tps)
	return err
}

// notify calls a method of the listener, if there is one and tps is not empty; turn is held.
func (c *consumer) notify(method func(stream.RebalanceListener, []stream.TopicPartition), tps []stream.TopicPartition) {
	if c.config.Listener != nil && len(tps) > 0 {
		sorted := slices.SortedFunc(slices.Values(tps), stream.TopicPartition.Compare)
		c.callApplication(func() { method(c.config.Listener, sorted) })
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

// leaveTimeout limits LeaveGroup. Without that request the group waits for the SessionTimeout.
const leaveTimeout = 2 * time.Second

// leave ends the membership, and tells the coordinator if announce is set. It releases mu meanwhile.
func (c *consumer) leave(announce bool) {
	m := c.mu.member
	if m == nil {
		return
	}
	c.mu.member = nil
	c.mu.changed.broadcast()
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	// The coordinator may have reserved an id, and would make the next rebalance wait for it.
	c.awaitState(ctx, func() bool { return !m.joining || m.id != "" || c.config.InstanceID != "" })
	m.cancel()
	if !announce || m.id == "" {
		return
	}

	req := &kmsg.LeaveGroupRequest{Group: c.config.Group, Members: []kmsg.LeaveGroupRequestMember{
		{MemberID: m.id, InstanceID: nullable(c.config.InstanceID)},
	}}
	c.unlocked(func() {
		_ = query(ctx, c.client.conn, req, func(resp *kmsg.LeaveGroupResponse) error {
			return codeError(resp.ErrorCode, req.Group, nil)
		})
	})
}

// lose ends the membership without a chance to commit. The next poll joins again.
func (c *consumer) lose(cause error) {
	tps := partitionsOf(c.mu.partitions)
	c.mu.lost = append(c.mu.lost, tps...)
	c.remove(tps)
	c.leave(c.config.InstanceID == "")
	c.unlocked(func() {
		c.client.options.Logger.Warn("member lost its place in the consumer group",
			"group", kafka.Printable(c.config.Group), "error", cause)
	})
}

// handleGroupError reacts to the error of a join or a heartbeat.
func (c *consumer) handleGroupError(m *member, err error) {
	switch {
	case errors.Is(err, kafka.ErrRebalance):
		m.rejoin = true
		c.mu.changed.broadcast()
		return
	case errors.Is(err, kafka.ErrFenced):
		c.mu.fenced = err
	case !client.IsCommitRejected(err):
		c.report(err)
	}
	c.lose(err)
}

// heartbeats keeps a membership alive, and enforces MaxPollInterval. It takes mu.
func (c *consumer) heartbeats(m *member) {
	// A heartbeat is also how a member learns of a rebalance, so it is sent far more often than the session needs.
	interval := max(min(c.config.SessionTimeout/3, c.config.MaxPollInterval/8, 500*time.Millisecond), time.Millisecond)
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		c.unlocked(func() { sleep(m.ctx, interval) })

		// Time in a listener or in OnConsume counts towards MaxPollInterval, although a poll is running.
		polling := c.mu.polls > 0 && !c.callback.IsSet()
		switch idle := time.Since(c.mu.lastPoll); {
		case m.ctx.Err() != nil || c.mu.member != m:
			return
		case !polling && idle >= c.config.MaxPollInterval:
			c.handleGroupError(m, &stream.PollTimeoutError{
				Member: m.id, TopicPartition: c.mu.lastPartition, Offset: c.mu.lastOffset,
				Elapsed: idle, Limit: c.config.MaxPollInterval,
			})
		case !m.joining && m.generation >= 0:
			c.heartbeat(m)
		}
	}
}

// heartbeat sends one heartbeat, with retries until the session is over. Its result is dropped if a rebalance has come
// between.
func (c *consumer) heartbeat(m *member) {
	req := &kmsg.HeartbeatRequest{
		Group: c.config.Group, MemberID: m.id, Generation: m.generation, InstanceID: nullable(c.config.InstanceID),
	}
	session, cancel := context.WithTimeout(m.ctx, c.config.SessionTimeout-time.Since(m.lastHeard))
	defer cancel()
	var err error
	c.unlocked(func() {
		err = query(session, c.conn, req, func(resp *kmsg.HeartbeatResponse) error {
			return codeError(resp.ErrorCode, req.Group, nil)
		})
	})

	switch {
	case c.mu.member != m || m.joining || m.generation != req.Generation:
	case err != nil && session.Err() != nil:
		c.lose(errors.New("the coordinator has not responded for SessionTimeout"))
	case errors.Is(err, kafka.ErrTimeout):
	case err == nil:
		m.lastHeard = time.Now()
	default:
		m.lastHeard = time.Now()
		c.handleGroupError(m, err)
	}
}
