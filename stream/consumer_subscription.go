package stream

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// subscription is a list of topics or a pattern, from which the assignment is derived.
type subscription struct {
	topics  []string
	pattern *regexp.Regexp   // matches the whole name
	since   map[string]int64 // by topic or pattern: the broker's topic change counter when it was subscribed to
}

// inheritSince fills s.since. Entries that are also in old keep their value, and new ones get now.
func (s *subscription) inheritSince(old *subscription, now int64) {
	s.since = map[string]int64{}
	for _, key := range s.keys() {
		at, ok := old.since[key]
		if !ok {
			at = now
		}
		s.since[key] = at
	}
}

func (s *subscription) keys() []string {
	if s.pattern != nil {
		return []string{s.pattern.String()}
	}
	return s.topics
}

// subscribedSince returns the since value of each topic. All must match the subscription.
func (s *subscription) subscribedSince(topics []string) map[string]int64 {
	since := make(map[string]int64, len(topics))
	for _, t := range topics {
		key := t
		if s.pattern != nil {
			key = s.pattern.String()
		}
		since[t] = s.since[key]
	}
	return since
}

func (s *subscription) selection() broker.Selection {
	if s.pattern != nil {
		return broker.Selection{Patterns: s.keys()}
	}
	return broker.Selection{Topics: s.topics}
}

func (s *subscription) empty() bool { return len(s.topics) == 0 && s.pattern == nil }

func (s *subscription) matches(topic string) bool {
	if s.pattern == nil {
		return slices.Contains(s.topics, topic)
	}
	return s.pattern.MatchString(topic)
}

func (c *consumer) Subscribe(topics ...string) error {
	for _, t := range topics {
		if err := kafka.CheckTopicName(t); err != nil {
			return err
		}
	}
	if len(topics) == 0 {
		return c.Unsubscribe()
	}
	return c.subscribe(subscription{topics: slices.Clone(topics)})
}

func (c *consumer) SubscribeRegexp(re *regexp.Regexp) error {
	if re == nil {
		return c.Unsubscribe()
	}
	whole, err := regexp.Compile(`\A(?:` + re.String() + `)\z`)
	if err != nil {
		return fmt.Errorf("%w: %w", kafka.ErrInvalidConfig, err)
	}
	return c.subscribe(subscription{pattern: whole})
}

func (c *consumer) Unsubscribe() error {
	return c.replaceSubscription(subscription{}, nil)
}

func (c *consumer) subscribe(s subscription) (err error) {
	if err := c.e.b.Catalog.FollowWriter(); err != nil { // partitions that the writer has already created must not count as new
		return err
	}
	if c.e.o.AutoCreate != nil {
		for _, t := range s.topics {
			if _, err := c.e.topic(t); err != nil {
				return err
			}
		}
	}
	if c.c.Group != "" {
		return c.subscribeInGroup(s)
	}
	if err := c.lockIfOpen(); err != nil {
		return err
	}
	defer c.mu.Unlock()
	old := c.mu.sub
	c.setSubscription(s)
	if err := c.refreshAssignment(true); err != nil {
		c.setSubscription(old)
		return err
	}
	return nil
}

// setSubscription replaces the subscription, and watches its topics; c.mu is held.
func (c *consumer) setSubscription(s subscription) {
	c.mu.sub = s
	c.e.b.Catalog.Watch(&c.topicWatch, s.topics, s.pattern)
}

// watchAssignedTopics lets the deletion of a topic from Assign end the wait of a poll; c.mu is held.
func (c *consumer) watchAssignedTopics() {
	var topics []string
	for _, pc := range c.mu.partitions {
		topics = append(topics, pc.tp.Topic)
	}
	c.e.b.Catalog.Watch(&c.topicWatch, slices.Compact(topics), nil)
}

// subscribeInGroup sets the subscription and runs the first group steps, so the member has its free partitions on
// return. Polls do the rest.
func (c *consumer) subscribeInGroup(s subscription) error {
	if err := c.commitBeforeRevoke(context.Background()); err != nil {
		return err
	}
	if err := c.lockIfOpen(); err != nil {
		return err
	}
	if c.mu.member.id == "" { // drop a manual assignment
		c.warnOfLastPollLocked(nil)
		c.setAssignment(nil)
	}
	s.inheritSince(&c.mu.sub, c.e.b.Catalog.Changes())
	earlier := c.mu.member.topics
	if c.mu.sub.empty() {
		earlier = nil
	}
	c.setSubscription(s)
	c.mu.member.isStored = false
	for _, pc := range c.mu.partitions { // they stay assigned until the next rebalance
		pc.unsubscribed = !s.matches(pc.tp.Topic)
	}
	c.resolveSubscription()
	c.markSubscribedEnds(earlier)
	c.mu.Unlock()
	c.waiter.Wake()
	if c.c.Listener != nil {
		return nil
	}
	if !c.polling.TryLock() {
		return nil // the running poll joins
	}
	defer c.endPoll()
	if err := c.pollCoordinator(context.Background()); err != nil {
		if late, ok := errors.AsType[*PollTimeoutError](err); ok { // the next poll must report it
			c.mu.Lock()
			c.mu.member.evicted = late
			c.mu.Unlock()
		}
		c.e.o.Logger.Warn("cannot join consumer group; will retry at the next poll", "group", c.c.Group, "error", err)
	}
	return nil
}

// refreshAssignment assigns all subscribed partitions to a consumer without a group. A partition created after the
// subscription is read from its first record. c.mu is held.
func (c *consumer) refreshAssignment(first bool) error {
	changes := c.topicWatch.Changes() // read before the topics, so that a concurrent change is seen next time
	if c.mu.sub.empty() || (!first && changes == c.mu.changes) {
		return nil
	}
	var ps []*broker.Partition
	for _, name := range c.subscribedTopics() {
		if t, err := c.e.b.Catalog.Topic(name); err == nil { // a subscription waits for a missing topic
			ps = append(ps, t.Partitions()...)
		}
	}
	old := c.mu.byTP
	c.setAssignment(ps)
	c.mu.changes = changes
	for tp, pc := range c.mu.byTP {
		pc.fromStart = pc.fromStart || (!first && old[tp] != pc)
	}
	return nil
}

// replaceSubscription leaves the group and replaces the subscription and the assignment. A waiting poll returns.
func (c *consumer) replaceSubscription(s subscription, ps []*broker.Partition) error {
	if err := c.commitQueue.checkNotInCallback(); err != nil {
		return err
	}
	if !c.inCallback() {
		c.changing.Add(1)
		defer c.changing.Add(-1)
		if err := c.interruptPoll(); err != nil {
			return err
		}
		defer c.endPoll()
	}
	if usercode.Unwinding() {
		c.abandonLastPoll()
	}
	if err := c.commitBeforeRevoke(context.Background()); err != nil {
		return err
	}
	c.notifyGivingUpAll()
	c.warnOfLastPoll(ps)
	if err := c.lockIfOpen(); err != nil {
		return err
	}
	defer c.unlockAndSendLeaves()
	c.setSubscription(s)
	c.mu.subscribedEnds = subscribedEnds{}
	c.leaveGroup()
	c.setAssignment(ps)
	if len(ps) > 0 {
		c.watchAssignedTopics()
	}
	return nil
}

// interruptPoll acquires c.polling for replaceSubscription. A running poll returns at once, unless it is in a callback.
func (c *consumer) interruptPoll() error {
	c.waiter.Wake()
	limit := time.NewTimer(c.c.MaxPollInterval)
	defer limit.Stop()
	select {
	case c.polling <- struct{}{}:
		return nil
	case <-c.closing:
		return kafka.ErrClosed
	case <-limit.C:
		return fmt.Errorf("%w: another goroutine's poll has been in one for MaxPollInterval", usercode.ErrBlocked)
	}
}

// subscribedTopics returns the sorted topics that the subscription currently covers; c.mu is held.
func (c *consumer) subscribedTopics() []string {
	topics := slices.Clone(c.mu.sub.topics)
	if c.mu.sub.pattern != nil {
		ts, err := c.e.b.Catalog.Topics()
		if err != nil {
			return c.mu.member.topics // the engine is closing
		}
		for _, t := range ts {
			if c.mu.sub.matches(t.Name()) {
				topics = append(topics, t.Name())
			}
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

func (c *consumer) Assign(tps ...TopicPartition) error {
	c.e.b.Catalog.FollowWriterIfDue()
	var ps []*broker.Partition
	for _, tp := range tps {
		if _, err := c.e.topic(tp.Topic); err != nil && !c.e.o.ReadOnly {
			return err
		}
		p, err := c.e.partition(tp)
		if err != nil {
			return err
		}
		ps = append(ps, p)
	}
	return c.replaceSubscription(subscription{}, ps)
}

// setAssignment replaces the assignment with ps. Partitions that stay keep their positions. c.mu is held.
func (c *consumer) setAssignment(ps []*broker.Partition) {
	old := c.mu.byTP
	c.mu.byTP = make(map[TopicPartition]*partitionConsumer, len(ps))
	c.mu.partitions = nil
	c.mu.oldestCommits = nil
	for _, p := range ps {
		tp := p.TopicPartition()
		if c.mu.byTP[tp] != nil {
			continue
		}
		pc := old[tp]
		if pc == nil || pc.p != p {
			pc = newPartitionConsumer(p)
			c.markAssignedEnd(pc)
		}
		c.mu.byTP[tp] = pc
		c.mu.partitions = append(c.mu.partitions, pc)
	}
	for tp, pc := range old {
		if c.mu.byTP[tp] == pc {
			continue
		}
		if c.c.Borrow { // borrowed records stay valid until the next poll
			pc.retainCursor()
			c.mu.unassigned = append(c.mu.unassigned, pc)
		}
		pc.closeCursor()
	}
	slices.SortFunc(c.mu.partitions, func(a, b *partitionConsumer) int { return a.tp.Compare(b.tp) })
	c.holdOffsets(c.c.Group != "" && c.mu.sub.empty() && len(ps) > 0)
	c.waiter.Wake()
}

// holdOffsets keeps the group's offsets from expiring while the consumer has partitions from Assign; c.mu is held.
func (c *consumer) holdOffsets(isAssigned bool) {
	switch {
	case isAssigned && c.mu.releaseOffsets == nil:
		c.mu.releaseOffsets = c.e.b.Offsets.Hold(c.c.Group)
	case !isAssigned && c.mu.releaseOffsets != nil:
		c.mu.releaseOffsets()
		c.mu.releaseOffsets = nil
	}
}

// closeUnassigned closes the cursors that removed partitions kept open for borrowed records; c.mu is held.
func (c *consumer) closeUnassigned() {
	for _, pc := range c.mu.unassigned {
		pc.closeCursor()
		pc.closeBorrowed()
	}
	c.mu.unassigned = nil
}

// assigned lists the assigned partitions; c.mu is held.
func (c *consumer) assigned() (tps []TopicPartition) {
	for _, pc := range c.mu.partitions {
		tps = append(tps, pc.tp)
	}
	return tps
}

// assignedPartition finds an assigned partition; c.mu is held.
func (c *consumer) assignedPartition(tp TopicPartition) (*partitionConsumer, error) {
	pc := c.mu.byTP[tp]
	if pc == nil {
		return nil, fmt.Errorf("%w: %s", kafka.ErrNotAssigned, tp)
	}
	return pc, nil
}

// selectPartitions looks up tps in the assignment, or returns all of it if tps is empty; c.mu is held.
func (c *consumer) selectPartitions(tps []TopicPartition) ([]*partitionConsumer, error) {
	if len(tps) == 0 {
		return slices.Clone(c.mu.partitions), nil
	}
	var ts []*partitionConsumer
	for _, tp := range tps {
		pc, err := c.assignedPartition(tp)
		if err != nil {
			return nil, err
		}
		ts = append(ts, pc)
	}
	return ts, nil
}

func (c *consumer) Assignment() []TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.inBody = false // the caller may rely on the result until the next poll
	return c.assigned()
}
