package cluster

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// subscription is what a consumer reads. The consumer's lock guards it.
type subscription struct {
	topics  []string       // sorted; with a pattern, those that match now
	pattern *regexp.Regexp // leftmost-longest
	manual  bool           // made by Assign

	// ends holds the log ends at the time of the subscription, which is where ResetLatest starts in a group. The entries are valid
	// until endsExpire, which is zero before the first join. Without the expiry, a group that never commits would go back to these
	// offsets at a rebalance days later.
	ends       stream.Offsets
	endsExpire time.Time
	// earlier holds the group's committed offsets at the time of the subscription. If they were not read then, they are read when
	// first needed. It is nil until they have been read.
	earlier stream.Offsets
	// wasDown says that the group existed and had no members at the time of the subscription. It is looked up only if earlier is
	// empty, and not with ManualCommit, since such a group may never commit.
	wasDown bool

	initial  metadata // ResetLatest reads partitions that came later from their start
	metadata metadata
	asked    []string // the names for which metadata was read, unless there is a pattern
	expires  time.Time
	changes  int64 // clusterClient.topicChanges when metadata was read
}

func (c *consumer) Subscribe(topics ...string) error { return c.subscribe(c.conn.Context(), topics) }

func (c *consumer) subscribe(ctx context.Context, topics []string) error {
	if len(topics) == 0 {
		return c.Unsubscribe()
	}
	for _, t := range topics {
		if err := kafka.CheckTopicName(t); err != nil {
			return err
		}
	}
	return c.replace(ctx, &subscription{topics: slices.Compact(slices.Sorted(slices.Values(topics)))}, nil)
}

func (c *consumer) SubscribeRegexp(re *regexp.Regexp) error {
	if re == nil {
		return c.Unsubscribe()
	}

	// A pattern must match a whole name. With the leftmost-longest rule, FindString returns the whole name if it can.
	longest := *re
	longest.Longest()
	return c.replace(c.conn.Context(), &subscription{pattern: &longest}, nil)
}

func (c *consumer) Assign(tps ...stream.TopicPartition) error {
	if len(tps) == 0 {
		return c.Unsubscribe()
	}
	return c.replace(c.conn.Context(), &subscription{topics: topicsOf(tps), manual: true}, tps)
}

func (c *consumer) Unsubscribe() error { return c.replace(c.conn.Context(), nil, nil) }

// usesGroup reports whether the group assigns the partitions of s.
func (c *consumer) usesGroup(s *subscription) bool {
	return s != nil && !s.manual && c.config.Group != ""
}

// replace changes the subscription; nil ends it. tps are the partitions of a manual one. It loads the metadata first,
// so that an error there leaves the old subscription in place.
func (c *consumer) replace(ctx context.Context, s *subscription, tps []stream.TopicPartition) error {
	if c.callbacks.IsCurrent() {
		return errInCallback
	}
	return c.withTurnToChange(ctx, func() error {
		if c.mu.closing {
			return kafka.ErrClosed
		}

		// A deferred Unsubscribe during a panic must not commit the records that caused the panic.
		if usercode.Unwinding() {
			c.abandonLastPoll()
		}
		if s != nil {
			if err := c.loadMetadata(ctx, s); err != nil {
				return err
			}
			if err := s.metadata.check(tps...); err != nil {
				return err
			}
			s.initial = s.metadata
			if !s.manual {
				tps = s.partitions()
			}
			c.markEnds(ctx, s)
		}

		// Partitions that stay keep their positions. A consumer that is about to join a group keeps none: the group
		// assigns them.
		keep := tps
		if c.usesGroup(s) && c.mu.member == nil {
			keep = nil
		}
		dropped := without(partitionsOf(c.mu.partitions), keep)
		c.logCommit(c.revoke(ctx, dropped))
		c.mu.subscription = s
		c.mu.changed.Broadcast()
		if s != nil {
			c.dropDeleted(s, false)
		}
		c.followSubscription()
		if !c.usesGroup(s) {
			c.add(tps)
			c.leave(true)
		} else if c.config.Listener == nil {
			if err := c.joinIfAlone(ctx); err != nil {
				return err
			}
		}
		if c.startsAtEnd() { // the end counts as it is now
			return c.initPositions(ctx)
		}
		return nil
	})
}

// withTurnToChange runs fn with turn and mu held, like withTurn, for calls that have no context of their own. If another goroutine
// holds the turn in a callback, it waits no longer than MaxPollInterval.
func (c *consumer) withTurnToChange(ctx context.Context, fn func() error) error {
	if c.callback.IsCurrent() {
		return c.withTurn(ctx, fn)
	}
	turn, err := c.awaitTurn(ctx, c.config.MaxPollInterval)
	switch {
	case err != nil:
		return err
	case !turn:
		return fmt.Errorf("%w: another goroutine's poll has been in one for MaxPollInterval", usercode.ErrBlocked)
	}
	return c.finishTurn(fn)
}

// markEnds stores the current log ends in s.ends. A group member needs them because it gets its partitions only later. turn and mu
// are held.
func (c *consumer) markEnds(ctx context.Context, s *subscription) {
	if !c.usesGroup(s) || !c.startsAtEnd() {
		return
	}
	s.ends = stream.Offsets{}
	old := c.mu.subscription
	byLeader := map[int32][]stream.TopicPartition{}
	for _, tp := range s.partitions() {
		// A topic that stays keeps the end from its first subscription, or the records since then would be skipped.
		if c.usesGroup(old) && old.metadata[tp.Topic].id == s.metadata[tp.Topic].id {
			if end, ok := old.takeEnd(tp); ok {
				s.ends[tp] = end
			}
		} else if leader := s.metadata.leader(tp); leader >= 0 {
			byLeader[leader] = append(byLeader[leader], tp)
		}
	}
	var found stream.Offsets
	c.unlocked(func() { found = c.conn.reachableEnds(ctx, c.config.Isolation, byLeader) })
	maps.Copy(s.ends, found)

	// A topic without records has nothing to skip, and an outage of the coordinator must not fail the subscription.
	if slices.ContainsFunc(slices.Collect(maps.Values(found)), func(end stream.OffsetMetadata) bool { return end.Offset > 0 }) {
		ctx, cancel := context.WithTimeout(ctx, reachableTimeout)
		defer cancel()
		_ = c.loadEarlierOffsets(ctx, s)
		if len(s.earlier) == 0 && c.commitsResets() {
			var group stream.GroupInfo
			var err error
			c.unlocked(func() { group, err = c.conn.describeGroup(ctx, c.config.Group) })
			s.wasDown = err == nil && len(group.Members) == 0
		}
	}
}

// startJoin makes s.ends expire after limit, unless an expiry is already set.
func (s *subscription) startJoin(limit time.Duration) {
	if s != nil && s.endsExpire.IsZero() {
		s.endsExpire = time.Now().Add(limit)
	}
}

// takeEnd removes and returns a partition's entry in s.ends.
func (s *subscription) takeEnd(tp stream.TopicPartition) (stream.OffsetMetadata, bool) {
	if !s.endsExpire.IsZero() && time.Now().After(s.endsExpire) {
		s.ends = nil
	}
	end, ok := s.ends[tp]
	delete(s.ends, tp)
	return end, ok
}

// partitions returns the existing partitions of the subscribed topics.
func (s *subscription) partitions() []stream.TopicPartition {
	m := metadata{}
	for _, name := range s.topics {
		m[name] = s.metadata[name]
	}
	return m.partitions()
}

// loadMetadata reads the topics of s, and on the group's leader those of all members; turn and mu are held.
func (c *consumer) loadMetadata(ctx context.Context, s *subscription) (err error) {
	var names []string
	if s.pattern == nil {
		names = slices.Clone(s.topics)
		if c.mu.member != nil {
			names = slices.AppendSeq(names, maps.Keys(c.mu.member.counts))
		}
		slices.Sort(names)
		names = slices.Compact(names)
	}

	var m metadata
	changes := c.client.topicChanges.Load()
	c.unlocked(func() { m, err = c.conn.metadata(ctx, names) })
	if err != nil {
		return err
	}

	s.metadata = m
	s.asked = names
	s.changes = changes
	s.expires = time.Now().Add(c.client.options.MetadataMaxAge)
	if s.pattern != nil {
		s.topics = slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(name string) bool {
			return s.pattern.FindString(name) != name
		})
	}
	return nil
}

// followTopics applies changes of topics and leaders, if a look at them is due; turn and mu are held.
func (c *consumer) followTopics(ctx context.Context) error {
	s := c.mu.subscription
	if time.Now().Before(s.expires) && s.changes == c.client.topicChanges.Load() {
		return nil
	}
	if err := c.loadMetadata(ctx, s); err != nil {
		return err
	}

	c.dropDeleted(s, s.manual)
	if m := c.mu.member; m != nil {
		m.changed = m.changed || len(without(c.assignable(m), partitionsOf(c.mu.partitions))) > 0
		c.followSubscription()
	} else if !s.manual && c.config.Group == "" {
		c.add(s.partitions())
	}
	return nil
}

// dropDeleted takes away the partitions of deleted topics, or fails them; mu is held.
func (c *consumer) dropDeleted(s *subscription, fail bool) {
	for tp, pc := range c.mu.partitions {
		switch t, exists := s.metadata[tp.Topic]; {
		case exists && t.id == pc.topicID:
		case fail:
			pc.deleted = true
			c.fail(pc, fmt.Errorf("%w: %s was deleted", kafka.ErrUnknownTopic, tp.Topic))
		default:
			c.remove([]stream.TopicPartition{tp})
			if c.mu.member != nil {
				c.mu.lost = append(c.mu.lost, tp)
			}
		}
	}
}

// expireIn brings the next look at the metadata forward.
func (s *subscription) expireIn(d time.Duration) {
	if at := time.Now().Add(d); s != nil && at.Before(s.expires) {
		s.expires = at
	}
}

// without returns the partitions of all that are not in some.
func without(all, some []stream.TopicPartition) []stream.TopicPartition {
	drop := map[stream.TopicPartition]bool{}
	for _, tp := range some {
		drop[tp] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(tp stream.TopicPartition) bool { return drop[tp] })
}
