package group

import (
	"maps"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// subscriberIndex counts the members that subscribe to each topic, so that finding a topic's groups takes no look at the others.
type subscriberIndex struct {
	mu      sync.Mutex                // a leaf
	members map[string]map[string]int // by topic and group
}

// Subscribers returns the groups of which a member subscribes to a topic, unordered.
//
// Errors: ErrClosed.
func (c *Coordinator) Subscribers(topic string) ([]string, error) {
	c.subscribers.mu.Lock()
	groups := slices.Collect(maps.Keys(c.subscribers.members[topic]))
	c.subscribers.mu.Unlock()

	// The check comes last, since Close removes the members.
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return nil, kafka.ErrClosed
	}
	return groups, nil
}

// indexSubscription enters what a member subscribes to now. Call it after each change of that.
func (g *group) indexSubscription(m *member) {
	if m.kind != kindClassic {
		g.setIndexed(m, m.topics)
		return
	}
	subscription, _ := ParseSubscription(g.metadata(m, nil)) // what does not parse subscribes to nothing
	g.setIndexed(m, subscription.Topics)
}

// setIndexed replaces a member's topics in the index, and keeps the slice.
func (g *group) setIndexed(m *member, topics []string) {
	if slices.Equal(m.indexed, topics) {
		return
	}
	index := &g.registry.subscribers
	index.mu.Lock()
	defer index.mu.Unlock()
	for _, topic := range topics {
		if index.members[topic] == nil {
			index.members[topic] = map[string]int{}
		}
		index.members[topic][g.name]++
	}
	for _, topic := range m.indexed {
		groups := index.members[topic]
		groups[g.name]--
		if groups[g.name] == 0 {
			delete(groups, g.name)
		}
		if len(groups) == 0 {
			delete(index.members, topic)
		}
	}
	m.indexed = topics
}

// resolveInterest is interest.resolve for a member of the group.
func (g *group) resolveInterest(m *member) (changed bool) {
	changed = m.resolve(g.options.Topics)
	g.indexSubscription(m)
	return changed
}
