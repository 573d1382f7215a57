package stream

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// subscription is what the assignment follows.
type subscription struct {
	topics  []string
	pattern *regexp.Regexp   // of the whole name
	since   map[string]int64 // by topic, or by pattern: after which change of the topics somebody has subscribed to it
}

// follows makes s the subscription after old: what was subscribed to before has been so since then.
func (s *subscription) follows(old *subscription, now int64) {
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

// wanted says since when topics, which match, are.
func (s *subscription) wanted(topics []string) map[string]int64 {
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
	return c.replace(subscription{}, nil)
}

func (c *consumer) subscribe(s subscription) (err error) {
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
	if err := c.lock(); err != nil {
		return err
	}
	defer c.mu.Unlock()
	old := c.mu.sub
	c.mu.sub = s
	if err := c.follow(true); err != nil {
		c.mu.sub = old
		return err
	}
	return nil
}

// subscribeInGroup makes the subscription, and takes the first steps in the group, so that a member that has nobody to
// wait for has its assignment. The rest is done by polls.
func (c *consumer) subscribeInGroup(s subscription) error {
	if err := c.lastCommit(context.Background()); err != nil {
		return err
	}
	if err := c.lock(); err != nil {
		return err
	}
	if c.mu.member.phase == phaseOut {
		c.assign(nil) // of Assign
	}
	s.follows(&c.mu.sub, c.e.b.Changes())
	c.mu.sub = s
	for _, t := range c.mu.tracks { // it keeps them until the group has a new assignment
		t.unwanted = !s.matches(t.tp.Topic)
	}
	c.mu.member.again = true
	c.mu.Unlock()
	c.waiter.Wake()
	if c.c.Listener != nil {
		return nil
	}
	select {
	case c.polling <- struct{}{}:
	default:
		return nil // a poll that is running does it
	}
	defer c.polled()
	if err := c.attend(context.Background()); err != nil {
		var late *PollTimeoutError
		if errors.As(err, &late) { // for the next poll, which is to hear of it
			c.mu.Lock()
			c.mu.member.evicted = late
			c.mu.Unlock()
		}
		c.e.o.Logger.Warn("join", "group", c.c.Group, "error", err) // the next poll meets it again
	}
	return nil
}

// follow brings the assignment up to date with the topics that the subscription means. A partition that is found later
// than the subscription is read from its first record: it was made meanwhile.
func (c *consumer) follow(first bool) error {
	changes := c.e.b.Changes() // before the topics: one that is missed now is seen next time
	if c.mu.sub.empty() || !first && changes == c.mu.changes {
		return nil
	}
	topics, err := c.e.b.Topics()
	if err != nil {
		return err
	}
	var ps []*broker.Partition
	for _, t := range topics {
		if c.mu.sub.matches(t.Name()) {
			ps = append(ps, t.Partitions()...)
		}
	}
	old := c.mu.byTP
	c.assign(ps)
	c.mu.changes = changes
	for tp, t := range c.mu.byTP {
		t.fresh = t.fresh || !first && old[tp] != t
	}
	return nil
}

// replace puts another subscription, or assignment, in the place of the one that there is. A poll that waits ends.
func (c *consumer) replace(s subscription, ps []*broker.Partition) error {
	if err := c.async.waits(); err != nil {
		return err
	}
	if !c.inCallback() {
		c.changing.Add(1)
		defer c.changing.Add(-1)
		c.waiter.Wake()
		select {
		case c.polling <- struct{}{}:
			defer c.polled()
		case <-c.closing:
			return kafka.ErrClosed
		}
	}
	// What is given up is committed first.
	if err := c.lastCommit(context.Background()); err != nil {
		return err
	}
	c.mu.Lock()
	inGroup := c.mu.member.phase != phaseOut
	revoked := c.assigned()
	c.mu.Unlock()
	if inGroup {
		c.tell(RebalanceListener.Revoked, revoked)
	}
	if err := c.lock(); err != nil {
		return err
	}
	defer c.unlock()
	c.mu.sub = s
	c.leaveGroup()
	c.assign(ps)
	return nil
}

// matching is what the subscription means now, in order; c.mu is held.
func (c *consumer) matching() []string {
	topics := slices.Clone(c.mu.sub.topics)
	if c.mu.sub.pattern != nil {
		ts, err := c.e.b.Topics()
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
