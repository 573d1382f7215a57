package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// member is one membership in a group. A franz-go client of its own joins, sends the heartbeats and calls back. The
// callbacks only note what the group wants, and a poll carries it out on the caller's goroutine. Only a callback that
// takes partitions away waits for that poll.
//
// The consumer's lock guards the fields that change. The methods take it, unless they say otherwise.
type member struct {
	consumer *consumer
	classic  bool            // it speaks the classic protocol, not KIP-848
	ctx      context.Context // ends with the membership
	cancel   func()
	group    *kgo.Client

	placeholder *placeholder // is in the group until a topic exists, or nil
	started     bool         // franz-go has been given a topic that exists

	id        string    // "" while the member is not in the group
	accepted  bool      // it has been in the group
	joining   bool      // a rebalance of the classic protocol is running
	joins     int       // counts the classic rebalances that have ended
	lastHeard time.Time // when the coordinator last answered
	answers   int       // counts the coordinator's answers to heartbeats

	topics     map[string][16]byte     // the subscription that franz-go knows, with the ids
	assignment []stream.TopicPartition // as the group sees it
	changed    bool                    // a poll must compare the assignment with the consumer's
	settled    bool                    // a classic rebalance has ended since topics changed
	trustedAt  int                     // the number of answers from which the assignment holds; see followSubscription

	// For the classic protocol.
	lastAssignment []stream.TopicPartition // of the last rebalance
	counts         map[string]int32        // on the leader: the partition counts behind the assignment
	needsRejoin    bool                    // it has had to give up partitions, which the next rebalance hands on
	isRejoining    bool                    // the rebalance that needsRejoin calls for is running
	// revoked holds the partitions given up for an eager rebalance. If one comes back without a committed offset,
	// ResetLatest must not skip what has arrived meanwhile.
	revoked map[stream.TopicPartition]*partitionConsumer
}

// needsClassic reports whether config requires the classic protocol. Call it before the defaults are filled in. With KIP-848, the
// broker chooses the session timeout, runs only its own assignors, and refuses a second instance instead of fencing the first.
func needsClassic(config stream.ConsumerConfig) bool {
	ownAssignor := slices.ContainsFunc(config.Assignors, func(a stream.Assignor) bool {
		return a != stream.UniformAssignor()
	})
	return ownAssignor || config.InstanceID != "" || config.SessionTimeout != 0
}

// prefersClassic reports whether the consumer should use the classic protocol so that a rollback stays possible. Unless the cluster
// converts groups in both directions, a KIP-848 group can refuse classic members. If the group already has KIP-848 members, the
// result is false, since the group could refuse this consumer as a classic member too.
func (c *conn) prefersClassic(ctx context.Context, group string) bool {
	if c.convertsGroups(ctx) {
		return false
	}
	g, err := c.describeConsumerGroup(ctx, group)
	return err != nil || len(g.Members) == 0
}

// convertsGroups reports whether members of both protocols can share a group. It is false if that setting cannot be
// read soon: the client may lack the right, and not every broker answers.
func (c *conn) convertsGroups(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, reachableTimeout)
	defer cancel()
	brokers, _ := c.brokers(ctx) // without any, the setting is unknown

	// Each broker is asked once, since one may be down.
	for _, i := range rand.Perm(len(brokers)) {
		if settings, _, err := readSettings(ctx, c, brokerResource(brokers[i].NodeID)); err == nil {
			policy := settings["group.consumer.migration.policy"]
			return policy == "" || strings.EqualFold(policy, "bidirectional")
		}
	}
	return false
}

// newMember returns a member that joins at the next followSubscription; mu is held.
func (c *consumer) newMember(classic bool) (*member, error) {
	m := &member{consumer: c, classic: classic, topics: map[string][16]byte{}}
	m.ctx, m.cancel = context.WithCancel(c.conn.Context())
	group, err := c.client.newConn(m.options()...)
	if err != nil {
		m.cancel()
		return nil, err
	}
	m.group = group.Client
	m.attachPlanner()
	return m, nil
}

// options configures franz-go. It takes no lock.
func (m *member) options() []kgo.Opt {
	config := m.consumer.config
	allowed := func(d time.Duration) time.Duration {
		return min(max(d, 100*time.Millisecond), math.MaxInt32*time.Millisecond)
	}
	opts := []kgo.Opt{
		kgo.WithContext(m.ctx), kgo.ConsumerGroup(config.Group), kgo.WithHooks(m), kgo.DisableAutoCommit(),
		kgo.SessionTimeout(allowed(config.SessionTimeout)), kgo.RebalanceTimeout(allowed(config.MaxPollInterval)),
		kgo.HeartbeatInterval(m.heartbeatInterval()), kgo.MetadataMinAge(time.Second),
		kgo.OnPartitionsAssigned(m.onAssigned), kgo.OnPartitionsRevoked(m.onRevoked), kgo.OnPartitionsLost(m.onLost),
		kgo.AdjustFetchOffsetsFn(fetchNothing),

		// franz-go gives up all partitions after an error that it does not retry. These options make it retry, so that only a
		// timeout ends a membership.
		kgo.Dialer(m.dial), kgo.AlwaysRetryEOF(), kgo.RequestRetries(math.MaxInt32), kgo.RetryTimeoutFn(m.retryTimeout),
	}
	if config.InstanceID != "" {
		opts = append(opts, kgo.InstanceID(config.InstanceID))
	}

	// franz-go asks for the broker's uniform assignor if its own sticky one comes first.
	var balancers []kgo.GroupBalancer
	if !m.classic {
		opts = append(opts, kgo.ServerSideBalancer())
		balancers = append(balancers, kgo.CooperativeStickyBalancer())
	}
	for _, a := range config.Assignors {
		balancers = append(balancers, balancer{m, a})
	}
	return append(opts, kgo.Balancers(balancers...))
}

// fetchNothing keeps franz-go from fetching the assigned partitions. doc.go says why.
func fetchNothing(context.Context, map[string]map[int32]kgo.Offset) (map[string]map[int32]kgo.Offset, error) {
	return nil, nil
}

// heartbeatInterval returns the time between two heartbeats. It is far shorter than the session requires, since a member learns of
// rebalances from its heartbeats. It takes no lock.
func (m *member) heartbeatInterval() time.Duration {
	config := &m.consumer.config
	return max(min(config.SessionTimeout/3, config.MaxPollInterval/8, 500*time.Millisecond), time.Millisecond)
}

// retryTimeout limits the retries of a kind of request. It takes no lock.
func (m *member) retryTimeout(key int16) time.Duration {
	c := m.consumer
	if key == kmsg.JoinGroup.Int16() || key == kmsg.SyncGroup.Int16() { // they wait for the other members
		return kafka.SaturatingAdd(c.config.MaxPollInterval, c.conn.timeout)
	}
	return c.config.SessionTimeout
}

// dial connects to a broker. It wraps errors so that franz-go both retries and looks for the coordinator again. It takes no lock.
func (m *member) dial(ctx context.Context, network, address string) (net.Conn, error) {
	nc, err := m.consumer.client.dial(ctx, network, address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: fmt.Errorf("%w: %v", net.ErrClosed, err)}
	}
	return nc, nil
}

// current reports whether the membership lasts; mu is held.
func (m *member) current() bool { return m.consumer.mu.member == m }

// checkID ends the membership if franz-go has joined again under a new member id. franz-go does that without a callback when a join
// finds that the member was removed, although other members may have had its partitions in between. mu is held.
func (m *member) checkID() {
	if id, _ := m.group.GroupMetadata(); m.current() && m.id != "" && id != m.id {
		m.consumer.lose(kafka.ErrUnknownMember)
	}
}

// onAssigned records the new assignment for the next poll. franz-go calls it at the end of each rebalance, even if no partition is
// added.
func (m *member) onAssigned(_ context.Context, _ *kgo.Client, added map[string][]int32) {
	c := m.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	m.checkID()
	m.id, _ = m.group.GroupMetadata()
	m.accepted = true
	m.lastHeard = time.Now()
	m.settled = m.classic
	m.needsRejoin = m.needsRejoin && !m.isRejoining
	m.isRejoining = false
	m.assignment = append(m.assignment, without(flatten(added), m.assignment)...)
	m.changed = true
	for _, tp := range without(partitionsOf(m.revoked), m.assignment) {
		delete(m.revoked, tp)
	}
	m.endJoin()
}

// endJoin marks the running rebalance as over, which releases the commits that wait for it; mu is held.
func (m *member) endJoin() {
	if m.joining {
		m.joining = false
		m.joins++
	}
	m.consumer.mu.changed.Broadcast()
}

// onRevoked waits until a poll has given up the partitions. The group reassigns them once onRevoked returns.
func (m *member) onRevoked(_ context.Context, _ *kgo.Client, revoked map[string][]int32) {
	c := m.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	m.checkID()
	tps := flatten(revoked)
	m.assignment = without(m.assignment, tps)
	m.changed = true
	if m.classic && !c.eager && len(tps) > 0 {
		m.needsRejoin, m.isRejoining = true, false
	}
	m.endJoin()

	held := func(tp stream.TopicPartition) bool { return c.mu.partitions[tp] != nil }
	for m.current() && m.ctx.Err() == nil && slices.ContainsFunc(tps, held) {
		changed := c.mu.changed.Next()
		c.unlocked(func() { chans.SleepUnless(m.ctx, m.heartbeatInterval(), changed) })
		if time.Since(m.lastHeard) > 4*m.heartbeatInterval() {
			m.keepAlive()
		}
	}
	m.joining = m.classic
}

// keepAlive sends a heartbeat in place of franz-go while onRevoked waits. franz-go stops its heartbeats if the assignment changes
// again, so a busy member would be removed long before its MaxPollInterval. franz-go also stops them if the member has been
// removed, and reports that only after onRevoked returns. mu is held, and released meanwhile.
func (m *member) keepAlive() {
	c := m.consumer
	var err error
	c.unlocked(func() { err = m.heartbeat() })
	if !m.current() || !isAny(err, kafka.ErrUnknownMember, kafka.ErrFenced) {
		return
	}
	if m.classic && errors.Is(err, kafka.ErrFenced) {
		c.mu.fenced = err
	}
	c.lose(err)
}

// heartbeat sends a heartbeat that changes nothing, and ignores any new assignment in the response. franz-go's next heartbeat has
// all fields, and so receives that assignment again. It takes no lock.
func (m *member) heartbeat() error {
	config := &m.consumer.config
	id, generation := m.group.GroupMetadata()
	if m.classic {
		req := &kmsg.HeartbeatRequest{
			Group: config.Group, MemberID: id, Generation: generation, InstanceID: nullable(config.InstanceID),
		}
		resp, err := req.RequestWith(m.ctx, m.group)
		if err != nil {
			return err
		}
		return codeError(resp.ErrorCode, config.Group, nil)
	}

	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group = config.Group
	req.MemberID, req.MemberEpoch = id, generation
	resp, err := req.RequestWith(m.ctx, m.group)
	if err != nil {
		return err
	}
	return codeError(resp.ErrorCode, config.Group, nil)
}

// onLost drops all partitions. Afterwards franz-go either calls OnGroupManageError or joins again.
func (m *member) onLost(context.Context, *kgo.Client, map[string][]int32) {
	c := m.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	if !m.current() {
		return
	}
	m.id = ""
	m.assignment = nil
	m.revoked = nil
	m.endJoin()
	c.losePartitions()
	if m.accepted && !m.classic {
		c.logLoss(kafka.ErrUnknownMember)
	}
}

// OnGroupManageError implements kgo.HookGroupManageError. It ends the membership, since franz-go would join again at
// once: without a poll, and also after it was fenced.
func (m *member) OnGroupManageError(cause error) {
	c := m.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	if !m.current() {
		return
	}
	err := cause
	if !errors.Is(cause, kafka.ErrInconsistentProtocol) { // that error comes from an assignor
		err = requestError(fmt.Errorf("%s: %w", kafka.Printable(c.config.Group), cause))
	}

	switch {
	case !m.classic && !m.accepted && isAny(err, kerr.GroupIDNotFound, kerr.UnsupportedAssignor):
		m.fallBack() // the group is classic and the broker will not convert it, or it has no uniform assignor
		return
	case errors.Is(err, kafka.ErrFenced):
		c.mu.fenced = err
	case !client.IsCommitRejected(err) && !isTransient(err):
		c.report(err)
	}
	c.lose(err)
}

// fallBack makes the next poll join by the classic protocol; mu is held.
func (m *member) fallBack() {
	c := m.consumer
	m.cancel()
	if m.current() {
		c.mu.classic = true
		c.mu.member = nil
		c.mu.changed.Broadcast()
	}
}

// OnBrokerE2E implements kgo.HookBrokerE2E. It notes the answers to heartbeats.
func (m *member) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, e2e kgo.BrokerE2E) {
	if e2e.Err() != nil || (key != kmsg.Heartbeat.Int16() && key != kmsg.ConsumerGroupHeartbeat.Int16()) {
		return
	}
	c := m.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	m.lastHeard = time.Now()
	m.answers++
}

// watch enforces MaxPollInterval and SessionTimeout, and closes franz-go's client when the membership has ended.
func (m *member) watch() {
	processMembers.Store(m, nil)
	defer processMembers.Delete(m)
	c := m.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	for m.ctx.Err() == nil {
		c.unlocked(func() { chans.Sleep(m.ctx, m.heartbeatInterval()) })
		m.checkID()

		// Time in a listener or in OnConsume counts towards MaxPollInterval, although a poll is running.
		polling := c.mu.polls > 0 && !c.callback.IsSet()
		switch idle := time.Since(c.mu.lastPoll); {
		case !m.current():
		case !polling && idle >= c.config.MaxPollInterval:
			late := &stream.PollTimeoutError{
				Member: c.identity().MemberID, TopicPartition: c.mu.lastPartition, Offset: c.mu.lastOffset,
				Elapsed: idle, Limit: c.config.MaxPollInterval,
			}
			c.report(late)
			c.lose(late)
		case m.id != "" && !m.joining && time.Since(m.lastHeard) >= c.config.SessionTimeout:
			c.lose(errors.New("the coordinator has not responded for SessionTimeout"))
		case !m.classic:
			// In KIP-848 this only sends a heartbeat. At Kafka's interval of 5 s, a handover would take up to 10 s.
			c.unlocked(m.group.ForceRebalance)
		}
	}

	c.unlocked(m.group.Close)
	c.mu.watchers--
	c.mu.changed.Broadcast()
}

// leaveTimeout limits leaving a group. Without that request the group waits for the session timeout.
const leaveTimeout = 2 * time.Second

// end stops franz-go, and tells the coordinator if announce is set. franz-go's own leave would first wait for a running
// rebalance, and so for other members. mu is held, and released meanwhile.
func (m *member) end(announce bool) {
	m.endPlaceholder(announce)
	c := m.consumer
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	for announce && m.awaitsFirstAnswer() && ctx.Err() == nil {
		c.unlocked(func() { chans.Sleep(ctx, memberCheckInterval) })
	}
	m.cancel()
	id, _ := m.group.GroupMetadata()
	if !announce || id == "" {
		return
	}

	name := c.config.Group
	c.unlocked(func() {
		if m.classic {
			_ = c.client.conn.leaveClassicGroup(ctx, name, id, c.config.InstanceID)
		} else {
			_ = c.client.conn.leaveConsumerGroup(ctx, name, id)
		}
	})
}

// memberCheckInterval is the time between looks at the id and the generation, whose changes franz-go does not signal.
const memberCheckInterval = 5 * time.Millisecond

// awaitsFirstAnswer reports whether the member's first join is in flight. A leave must not overtake that join, or the group would
// wait for a member that is gone. mu is held.
func (m *member) awaitsFirstAnswer() bool {
	id, _ := m.group.GroupMetadata()
	if m.classic {
		return m.joining && id == "" && m.consumer.config.InstanceID == ""
	}
	return id != "" && m.answers == 0
}

func (c *conn) leaveClassicGroup(ctx context.Context, group, id, instance string) error {
	req := &kmsg.LeaveGroupRequest{
		Group: group, Members: []kmsg.LeaveGroupRequestMember{{MemberID: id, InstanceID: nullable(instance)}},
		MemberID: id, // for brokers before Kafka 2.4
	}
	return query(ctx, c, req, func(resp *kmsg.LeaveGroupResponse) error {
		return codeError(resp.ErrorCode, group, nil)
	})
}

func (c *conn) leaveConsumerGroup(ctx context.Context, group, id string) error {
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group = group
	req.MemberID = id
	req.MemberEpoch = -1
	return query(ctx, c, req, func(resp *kmsg.ConsumerGroupHeartbeatResponse) error {
		return codeError(resp.ErrorCode, group, nil)
	})
}

// flatten is the reverse of byTopic.
func flatten(numbers map[string][]int32) (tps []stream.TopicPartition) {
	for _, topic := range slices.Sorted(maps.Keys(numbers)) {
		for _, n := range numbers[topic] {
			tps = append(tps, partition(topic, n))
		}
	}
	return tps
}
