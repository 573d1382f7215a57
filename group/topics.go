package group

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Topics shows the coordinator which topics exist. It is called with a group locked.
type Topics interface {
	// Changes is a counter that rises after topics or partitions were created or deleted.
	Changes() int64
	// Topic returns a topic, if it exists.
	Topic(name string) (t Topic, ok bool)
	// Names returns the names of all topics, in a slice that the caller may change.
	Names() []string
}

// Topic is what a group knows of a topic.
type Topic struct {
	ID         meta.TopicID
	Partitions int32
}

// interest is what a member of an incremental group subscribes to.
type interest struct {
	namedTopics []string       // sorted
	pattern     *regexp.Regexp // of an external member; a local one resolves its own
	topics      []string       // named and matching ones, sorted
}

func (in *interest) subscribes(topic string) bool {
	_, ok := slices.BinarySearch(in.topics, topic)
	return ok
}

// regexp returns the source of the pattern, or "".
func (in *interest) regexp() string {
	if in.pattern == nil {
		return ""
	}
	return in.pattern.String()
}

// resolve matches the pattern against the topics that exist. It updates in.topics and reports whether they have changed.
func (in *interest) resolve(catalog Topics) (changed bool) {
	old := in.topics
	in.topics = in.namedTopics
	if in.pattern != nil {
		matching := slices.DeleteFunc(catalog.Names(), func(name string) bool {
			return in.pattern.FindString(name) != name
		})
		in.topics = sortedSet(append(matching, in.namedTopics...))
	}
	return !slices.Equal(old, in.topics)
}

// compilePattern compiles a subscription's regular expression. It returns nil for "".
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

// sortedSet returns a sorted copy of names without duplicates.
func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// onSubscribed starts a new group epoch if the topics of m or the group's assignor have changed.
func (g *group) onSubscribed(m *member) {
	g.markChanged(m)
	topicsChanged := g.resolveInterest(m)
	if topicsChanged || g.changesAssignor(m) {
		g.outdateTarget()
	}
}

// changesAssignor reports whether the group prefers another assignor, now that m has voted.
func (g *group) changesAssignor(m *member) bool {
	if g.needsTarget() || m.kind == kindClassic {
		return false
	}

	preferred := Uniform().Name()
	if len(m.protocols) > 0 {
		preferred = m.protocols[0].Name
	}
	if g.isLarge() && preferred == g.protocol { // not worth a count of all votes
		return false
	}
	return g.selectAssignor(m).Name() != g.protocol
}

// partitionExists reports whether tp existed when the group last looked its topics up.
func (g *group) partitionExists(tp kafka.TopicPartition) bool {
	return tp.Partition >= 0 && tp.Partition < g.topics[tp.Topic].Partitions
}

// lookUpTopics returns the existing topics that members subscribe to or still own partitions of.
func (g *group) lookUpTopics() map[string]Topic {
	topics := map[string]Topic{}
	add := func(name string) {
		if _, ok := topics[name]; ok {
			return
		}
		if t, ok := g.options.Topics.Topic(name); ok {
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
	changes := g.options.Topics.Changes() // read before the topics, so that a concurrent change is seen next time
	if changes == g.topicChanges && !g.needsTarget() {
		return
	}

	if changes != g.topicChanges { // a pattern may match other topics now
		for _, m := range g.members {
			if g.resolveInterest(m) {
				g.outdateTarget()
			}
		}
	}

	old := g.topics
	g.topics = g.lookUpTopics()
	for _, m := range g.members {
		if slices.ContainsFunc(m.topics, func(name string) bool { return old[name] != g.topics[name] }) {
			g.outdateTarget()
		}
	}
	g.topicChanges = changes

	for name, t := range old {
		if g.topics[name].ID != t.ID {
			g.forgetTopic(name)
		}
	}
}

// forgetTopic removes a topic from all targets and assignments.
func (g *group) forgetTopic(name string) {
	inTopic := func(tp kafka.TopicPartition) bool { return tp.Topic == name }
	for _, m := range g.members {
		m.target = slices.DeleteFunc(m.target, inTopic)
		maps.DeleteFunc(m.missing, func(tp kafka.TopicPartition, _ time.Time) bool { return inTopic(tp) })

		var lost []kafka.TopicPartition
		for tp := range m.owned {
			if inTopic(tp) {
				lost = append(lost, tp)
			}
		}
		if len(lost) > 0 {
			m.mustBeTold = true
			g.drop(m, lost)
		}
	}
}

// mergeSince keeps the earliest subscription time of each topic.
func (g *group) mergeSince(since map[string]int64) {
	shared := true // earlier responses refer to the map, so the first change copies it
	for topic, at := range since {
		if have, ok := g.since[topic]; ok && have <= at {
			continue
		}
		if shared {
			g.since = maps.Collect(maps.All(g.since))
			shared = false
		}
		g.since[topic] = at
	}
}
