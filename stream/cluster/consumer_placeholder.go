package cluster

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// placeholder holds a member's place in the group while none of the member's topics exists, because franz-go does not join until
// one does. Other clients thus see the member and its topics, and the group's offsets do not expire. A placeholder speaks the
// classic protocol and reads nothing. When a topic appears, the placeholder leaves and franz-go joins.
//
// The consumer's lock guards the fields that change. The methods of placeholder take it.
type placeholder struct {
	member *member
	ctx    context.Context
	cancel func()

	topics     []string
	rejoin     bool // the topics have changed, or those of another member if this one leads
	id         string
	generation int32 // -1 while it is not in the group
	settled    bool  // it has joined, or given up
}

// keepPlaceholder starts the member's placeholder, or tells it what has changed; mu is held.
func (m *member) keepPlaceholder(topics []string) {
	c := m.consumer
	p := m.placeholder
	if p == nil {
		p = &placeholder{member: m, generation: -1}
		p.ctx, p.cancel = context.WithCancel(m.ctx)
		m.placeholder = p
		c.mu.watchers++
		go p.run()
	}
	p.rejoin = p.rejoin || !slices.Equal(p.topics, topics) || c.countsAreOld(m)
	p.topics = topics
}

// endPlaceholder stops the member's placeholder, if it has one, and tells the coordinator if announce is set. mu is held,
// and released meanwhile.
func (m *member) endPlaceholder(announce bool) {
	c := m.consumer
	p := m.placeholder
	if p == nil {
		return
	}
	m.placeholder = nil
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()

	// Leaving must not overtake the first join, or the group would wait for a member that is gone.
	for announce && p.id == "" && !p.settled && ctx.Err() == nil {
		c.unlocked(func() { chans.Sleep(ctx, memberCheckInterval) })
	}
	p.cancel()
	m.counts = nil
	if id := p.id; announce && id != "" {
		c.unlocked(func() { _ = c.client.conn.leaveClassicGroup(ctx, c.config.Group, id, c.config.InstanceID) })
	}
}

// locked runs fn under the consumer's lock, and wakes the polls.
func (p *placeholder) locked(fn func()) {
	c := p.member.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	fn()
	c.mu.changed.Broadcast()
}

// run keeps the placeholder in the group until it is stopped or refused.
func (p *placeholder) run() {
	c := p.member.consumer
	var err error
	for p.ctx.Err() == nil {
		if err = p.join(); err == nil {
			err = p.sendHeartbeats()
		}
		if errors.Is(err, kafka.ErrUnknownMember) {
			p.locked(func() { p.id, p.generation = "", -1 })
		} else if err != nil && !isAny(err, kafka.ErrRebalance, kafka.ErrIllegalGeneration, kafka.ErrTimeout) {
			break
		}
		chans.Sleep(p.ctx, memberCheckInterval)
	}

	// The others must not wait for a member that sends no more heartbeats. An old instance has been replaced already.
	var id string
	p.locked(func() { id = p.id })
	if p.ctx.Err() == nil && id != "" && !errors.Is(err, kafka.ErrFenced) {
		_ = c.client.conn.leaveClassicGroup(p.ctx, c.config.Group, id, c.config.InstanceID)
	}

	// Only ErrFenced is reported. The member itself may use KIP-848, and gets the other errors on its own join if they apply to it.
	p.locked(func() {
		p.generation = -1
		p.settled = true
		if errors.Is(err, kafka.ErrFenced) && p.member.current() && p.member.placeholder == p {
			c.mu.fenced = err
			c.lose(err)
		}
		c.mu.watchers--
	})
}

// join takes part in one rebalance.
func (p *placeholder) join() error {
	c := p.member.consumer
	req := &kmsg.JoinGroupRequest{
		Group: c.config.Group, InstanceID: nullable(c.config.InstanceID), ProtocolType: group.ConsumerProtocol,
		SessionTimeoutMillis: millis(c.config.SessionTimeout), RebalanceTimeoutMillis: millis(c.config.MaxPollInterval),
	}
	var topics []string
	p.locked(func() {
		p.rejoin = false
		req.MemberID = p.id
		topics = p.topics
	})
	for _, a := range c.config.Assignors {
		s := group.NewSubscription(toGroupAssignor(a), topics, nil, -1)
		req.Protocols = append(req.Protocols, kmsg.JoinGroupRequestProtocol{Name: a.Name(), Metadata: s.Append(nil)})
	}

	// The coordinator answers when the slowest member has joined.
	slowConn := new(*c.conn)
	slowConn.timeout = p.member.retryTimeout(req.Key())
	var joined *kmsg.JoinGroupResponse
	err := query(p.ctx, slowConn, req, func(resp *kmsg.JoinGroupResponse) error {
		if resp.ErrorCode != 0 && resp.ErrorCode != kerr.MemberIDRequired.Code {
			return codeError(resp.ErrorCode, req.Group, nil)
		}
		joined = resp
		req.MemberID = resp.MemberID
		p.locked(func() { p.id = resp.MemberID })
		if resp.ErrorCode != 0 {
			return errNotYet
		}
		return nil
	})
	if err != nil {
		return err
	}
	return p.sync(slowConn, joined)
}

// sync ends a rebalance. As the leader, the placeholder assigns the partitions of the other members.
func (p *placeholder) sync(slowConn *conn, joined *kmsg.JoinGroupResponse) error {
	c := p.member.consumer
	req := &kmsg.SyncGroupRequest{
		Group: c.config.Group, MemberID: joined.MemberID, Generation: joined.Generation,
		InstanceID: nullable(c.config.InstanceID), ProtocolType: new(group.ConsumerProtocol), Protocol: joined.Protocol,
	}
	p.locked(func() { p.member.counts = nil })
	if joined.LeaderID == joined.MemberID {
		var err error
		if req.GroupAssignment, err = p.assign(joined); err != nil {
			return err
		}
	}

	return query(p.ctx, slowConn, req, func(resp *kmsg.SyncGroupResponse) error {
		if resp.ErrorCode != 0 {
			return codeError(resp.ErrorCode, req.Group, nil)
		}
		p.locked(func() {
			p.generation = joined.Generation
			p.settled = true
			c.mu.subscription.expireIn(0) // a new topic may have caused the rebalance
		})
		return nil
	})
}

// assign runs the assignor that the group has chosen.
func (p *placeholder) assign(joined *kmsg.JoinGroupResponse) ([]kmsg.SyncGroupRequestGroupAssignment, error) {
	assignors := p.member.consumer.config.Assignors
	i := slices.IndexFunc(assignors, func(a stream.Assignor) bool { return a.Name() == orEmpty(joined.Protocol) })
	if i < 0 {
		return nil, kafka.ErrInconsistentProtocol
	}
	assigned, err := balancer{p.member, assignors[i]}.plan(joined.Members)
	if err == nil && assigned == nil {
		err = errAssignorPanicked
	}
	return assigned.IntoSyncAssignment(), err
}

// sendHeartbeats sends heartbeats until one fails. It returns nil if rejoin is set, which asks for a new join.
func (p *placeholder) sendHeartbeats() error {
	c := p.member.consumer
	req := &kmsg.HeartbeatRequest{Group: c.config.Group, InstanceID: nullable(c.config.InstanceID)}
	for {
		chans.Sleep(p.ctx, p.member.heartbeatInterval())
		var rejoin bool
		p.locked(func() {
			rejoin = p.rejoin
			req.MemberID, req.Generation = p.id, p.generation
		})
		if rejoin {
			return nil
		}
		err := query(p.ctx, c.conn, req, func(resp *kmsg.HeartbeatResponse) error {
			return codeError(resp.ErrorCode, req.Group, nil)
		})
		if err != nil {
			return err
		}
	}
}
