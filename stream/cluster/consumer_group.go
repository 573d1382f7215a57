package cluster

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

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

	rejoin  bool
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

func (c *consumer) identity() stream.GroupMetadata {
	g := stream.GroupMetadata{Group: c.cfg.Group, InstanceID: c.cfg.InstanceID, Generation: -1}
	if m := c.mu.member; m != nil {
		g.MemberID, g.Generation = m.id, m.generation
	}
	return g
}

// pollCoordinator performs the group steps that are due, and never waits for other members; turn is held.
func (c *consumer) pollCoordinator(ctx context.Context) error {
	if !c.usesGroup(c.mu.subscription) || c.mu.fenced != nil || c.mu.closing {
		return c.mu.fenced
	}
	if c.mu.member == nil {
		m := &member{generation: -1, rejoin: true}
		m.ctx, m.cancel = context.WithCancel(c.conn.Context())
		c.mu.member, c.mu.lastPoll = m, time.Now()
		go c.heartbeats(m)
	}
	m := c.mu.member
	if m.synced {
		if err := c.applyAssignment(ctx, m); err != nil {
			return err
		}
	}
	if c.mu.member != m || m.joining || !m.rejoin && slices.Equal(m.topics, c.mu.subscription.topics) {
		return nil
	}
	if slices.ContainsFunc(c.cfg.Assignors, func(a stream.Assignor) bool { return !a.Cooperative() }) &&
		len(c.mu.partitions) > 0 {
		m.revoked = maps.Clone(c.mu.partitions)
		c.logCommit(c.revoke(ctx, partitionsOf(c.mu.partitions)))
	}
	if c.mu.member == m {
		m.joining, m.rejoin, m.topics = true, false, c.mu.subscription.topics
		go c.join(m, c.joinRequest(m))
	}
	return nil
}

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
	if _ = c.notifyLost(ctx); c.mu.member != m {
		return nil
	}
	unknown := without(m.assignment, c.mu.subscription.partitions())
	added := c.add(without(m.assignment, unknown))
	m.unknown = unknown
	maps.DeleteFunc(m.revoked, func(tp stream.TopicPartition, old *partitionConsumer) bool {
		return c.mu.partitions[tp] == nil || old.position < 0
	})
	if c.cfg.Reset == stream.ResetLatest {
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
	c.unlocked(func() { g, err = c.conn.describeGroup(ctx, c.cfg.Group) })
	if err != nil && !errors.Is(err, kafka.ErrUnknownGroup) {
		return err
	}
	self := c.identity()
	alone := !slices.ContainsFunc(g.Members, func(m stream.MemberInfo) bool {
		return m.MemberID != self.MemberID && (m.InstanceID == "" || m.InstanceID != self.InstanceID)
	})
	c.mu.polls++
	defer func() { c.mu.polls, c.mu.lastPoll = c.mu.polls-1, time.Now() }()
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
	if _ = c.notifyLost(ctx); len(tps) == 0 {
		return nil
	}
	err = c.autoCommit(ctx)
	if c.mu.member != nil {
		c.notify(stream.RebalanceListener.Revoked, tps)
	}
	c.unlocked(func() { _ = c.commits.flush(ctx) })
	c.remove(tps)
	return err
}

func (c *consumer) notify(method func(stream.RebalanceListener, []stream.TopicPartition), tps []stream.TopicPartition) {
	if c.cfg.Listener != nil && len(tps) > 0 {
		sorted := slices.SortedFunc(slices.Values(tps), stream.TopicPartition.Compare)
		c.callApplication(func() { method(c.cfg.Listener, sorted) })
	}
}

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
	c.awaitState(ctx, func() bool { return !m.joining || m.id != "" || c.cfg.InstanceID != "" })
	if m.cancel(); !announce || m.id == "" {
		return
	}
	req := &kmsg.LeaveGroupRequest{Group: c.cfg.Group, Members: []kmsg.LeaveGroupRequestMember{
		{MemberID: m.id, InstanceID: nullable(c.cfg.InstanceID)},
	}}
	c.unlocked(func() {
		_ = query(ctx, c.c.conn, req, func(resp *kmsg.LeaveGroupResponse) error {
			return codeError(resp.ErrorCode, req.Group, nil)
		})
	})
}

// lose ends the membership without a chance to commit. The next poll joins again.
func (c *consumer) lose(cause error) {
	tps := partitionsOf(c.mu.partitions)
	c.mu.lost = append(c.mu.lost, tps...)
	c.remove(tps)
	c.leave(c.cfg.InstanceID == "")
	c.unlocked(func() {
		c.c.o.Logger.Warn("member lost its place in the consumer group", "group", kafka.Printable(c.cfg.Group),
			"error", cause)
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
	case !isCommitRejected(err):
		c.report(err)
	}
	c.lose(err)
}

// heartbeats keeps a membership alive, and enforces MaxPollInterval. It takes mu.
func (c *consumer) heartbeats(m *member) {
	interval := max(min(c.cfg.SessionTimeout/3, c.cfg.MaxPollInterval/8, 500*time.Millisecond), time.Millisecond)
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		c.unlocked(func() { sleep(m.ctx, interval) })
		polling := c.mu.polls > 0 && c.callback.id.Load() == nil
		switch idle := time.Since(c.mu.lastPoll); {
		case m.ctx.Err() != nil || c.mu.member != m:
			return
		case !polling && idle >= c.cfg.MaxPollInterval:
			c.handleGroupError(m, &stream.PollTimeoutError{
				Member: m.id, TopicPartition: c.mu.lastPartition, Offset: c.mu.lastOffset,
				Elapsed: idle, Limit: c.cfg.MaxPollInterval,
			})
		case !m.joining && m.generation >= 0:
			c.heartbeat(m)
		}
	}
}

func (c *consumer) heartbeat(m *member) {
	req := &kmsg.HeartbeatRequest{
		Group: c.cfg.Group, MemberID: m.id, Generation: m.generation, InstanceID: nullable(c.cfg.InstanceID),
	}
	session, cancel := context.WithTimeout(m.ctx, c.cfg.SessionTimeout-time.Since(m.lastHeard))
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
