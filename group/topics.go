package group

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Topics shows the coordinator which topics exist. It is called with a group locked.
type Topics interface {
	// Changes is a counter that rises after topics or partitions were created or deleted.
	Changes() int64
	Topic(name string) (t Topic, ok bool)
	Names() []string
}

// Topic is what a group knows of a topic.
type Topic struct {
	ID         meta.TopicID
	Partitions int32
}

// interest is what a member of an incremental group subscribes to.
type interest struct {
	named   []string       // sorted
	pattern *regexp.Regexp // of a remote member; a local one resolves its own
	topics  []string       // named and matching ones, sorted
}

func (s *interest) subscribes(topic string) bool {
	_, ok := slices.BinarySearch(s.topics, topic)
	return ok
}

func (s *interest) regexp() string {
	if s.pattern == nil {
		return ""
	}
	return s.pattern.String()
}

// resolve updates s.topics and reports whether it has changed.
func (s *interest) resolve(all Topics) (changed bool) {
	old := s.topics
	s.topics = s.named
	if s.pattern != nil {
		matching := slices.DeleteFunc(all.Names(), func(name string) bool { return s.pattern.FindString(name) != name })
		s.topics = sortedSet(append(matching, s.named...))
	}
	return !slices.Equal(old, s.topics)
}

// compilePattern returns nil for "".
func compilePattern(expr string) (*regexp.Regexp, error) {
	if expr == "" {
		return nil, nil
	}
	re, err := regexp.Compile(expr)
	if err != nil {
		return nil, fmt.Errorf("%w: %s", kafka.ErrInvalidRegexp, kafka.Printable(err.Error()))
	}
	re.Longest() // so that a match of the whole name is found if there is one
	return re, nil
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// onSubscribed starts a new group epoch if the topics of m or the group's assignor have changed.
func (g *group) onSubscribed(m *member) {
	g.touch(m)
	if m.resolve(g.c.o.Topics) || !g.needsTarget() && m.kind != kindClassic && g.selectAssignor(m).Name() != g.protocol {
		g.outdateTarget()
	}
}

func (g *group) exists(tp kafka.TopicPartition) bool {
	return tp.Partition >= 0 && tp.Partition < g.topics[tp.Topic].Partitions
}

// lookUpTopics returns the existing topics that members subscribe to or still own partitions of.
func (g *group) lookUpTopics() map[string]Topic {
	topics := map[string]Topic{}
	add := func(name string) {
		if _, ok := topics[name]; ok {
			return
		}
		if t, ok := g.c.o.Topics.Topic(name); ok {
			topics[name] = t
		}
	}
	for _, m := range g.members {
		for _, name := range m.topics {
			add(name)
		}
	}
	for tp := range g.owners {
		add(tp.Topic)
	}
	return topics
}

// refreshTopics starts a new group epoch if the members' topics have changed. The partitions of a deleted topic are
// lost at once, even if there is a new topic of that name.
func (g *group) refreshTopics() {
	changes := g.c.o.Topics.Changes() // read before the topics, so that a concurrent change is seen next time
	if changes == g.changes && !g.needsTarget() {
		return
	}
	old := g.topics
	for _, m := range g.members {
		if changes != g.changes && m.resolve(g.c.o.Topics) {
			g.outdateTarget()
		}
	}
	g.topics = g.lookUpTopics()
	for _, m := range g.members {
		if slices.ContainsFunc(m.topics, func(name string) bool { return old[name] != g.topics[name] }) {
			g.outdateTarget()
		}
	}
	g.changes = changes
	for name, t := range old {
		if g.topics[name].ID != t.ID {
			g.forgetTopic(name)
		}
	}
}

// forgetTopic removes a topic from all targets and assignments.
func (g *group) forgetTopic(name string) {
	in := func(tp kafka.TopicPartition) bool { return tp.Topic == name }
	for _, m := range g.members {
		m.target = slices.DeleteFunc(m.target, in)
		maps.DeleteFunc(m.missing, func(tp kafka.TopicPartition, _ time.Time) bool { return in(tp) })
		var lost []kafka.TopicPartition
		for tp := range m.held {
			if in(tp) {
				lost = append(lost, tp)
			}
		}
		if len(lost) > 0 {
			m.untold = true
			g.drop(m, lost)
		}
	}
}

// mergeSince keeps the earliest subscription time of each topic.
func (g *group) mergeSince(since map[string]int64) {
	shared := true // with earlier responses
	for topic, at := range since {
		if have, ok := g.since[topic]; ok && have <= at {
			continue
		}
		if shared {
			g.since, shared = maps.Collect(maps.All(g.since)), false
		}
		g.since[topic] = at
	}
}
