package cluster

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// subscription is what a consumer reads. The consumer's lock guards it.
type subscription struct {
	topics  []string       // sorted; with a pattern, those that match now
	pattern *regexp.Regexp // leftmost-longest
	manual  bool           // made by Assign

	initial  metadata // ResetLatest reads partitions that came later from their start
	metadata metadata
	expires  time.Time
	changes  int64 // client.topicChanges when metadata was read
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
func (c *consumer) usesGroup(s *subscription) bool { return s != nil && !s.manual && c.cfg.Group != "" }

// replace changes the subscription. tps are the partitions of a manual one.
func (c *consumer) replace(ctx context.Context, s *subscription, tps []stream.TopicPartition) error {
	if c.commits.runner.isCurrent() {
		return errInCallback
	}
	return c.withTurn(ctx, func() error {
		if c.mu.closing {
			return kafka.ErrClosed
		}
		if s != nil {
			if err := c.loadMetadata(ctx, s); err != nil {
				return err
			}
			if err := s.metadata.check(tps...); err != nil {
				return err
			}
			if s.initial = s.metadata; !s.manual {
				tps = s.partitions()
			}
		}
		keep := tps
		if c.usesGroup(s) && c.mu.member == nil {
			keep = nil
		}
		dropped := without(partitionsOf(c.mu.partitions), keep)
		if c.logCommit(c.revoke(ctx, dropped)); len(dropped) > 0 && c.mu.member != nil {
			c.mu.member.rejoin = true // even if the old topics are back by the next poll
		}
		c.mu.subscription = s
		c.mu.changed.broadcast()
		if s != nil {
			c.dropDeleted(s, false)
		}
		if !c.usesGroup(s) {
			c.add(tps)
			c.leave(true)
		} else if c.cfg.Listener == nil {
			if err := c.joinIfAlone(ctx); err != nil {
				return err
			}
		}
		if c.cfg.Reset == stream.ResetLatest { // the end counts as it is now
			return c.initPositions(ctx)
		}
		return nil
	})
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
		if names = slices.Clone(s.topics); c.mu.member != nil {
			names = slices.AppendSeq(names, maps.Keys(c.mu.member.counts))
		}
		slices.Sort(names)
	}
	var m metadata
	changes := c.c.topicChanges.Load()
	if c.unlocked(func() { m, err = c.conn.metadata(ctx, slices.Compact(names)) }); err != nil {
		return err
	}
	s.metadata, s.changes, s.expires = m, changes, time.Now().Add(c.c.o.MetadataMaxAge)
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
	if time.Now().Before(s.expires) && s.changes == c.c.topicChanges.Load() {
		return nil
	}
	if err := c.loadMetadata(ctx, s); err != nil {
		return err
	}
	c.dropDeleted(s, s.manual)
	if m := c.mu.member; m != nil {
		if !m.joining && !m.rejoin && len(without(m.unknown, s.partitions())) < len(m.unknown) {
			m.synced = true // apply the assignment again
		}
		for topic, n := range m.counts {
			m.rejoin = m.rejoin || int(n) != len(s.metadata[topic].leaders)
		}
	} else if !s.manual && c.cfg.Group == "" {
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
			if m := c.mu.member; m != nil {
				m.rejoin, c.mu.lost = true, append(c.mu.lost, tp)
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
