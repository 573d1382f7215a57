package elected

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/workers/keeper"
)

// A keeper must know all queues of a topic before it deletes records. It finds them by their topics of calls. A queue is hidden if the
// keeper may not describe that topic, and is then found by its group. Kafka forgets a group after a week without members, which is
// just when the queue's jobs are old enough to be deleted. So the state remembers the hidden queues of each topic.

// minGroupRetention is how long a cluster is taken to keep a group without members, at least. Kafka's default is a week, and was a day
// before Kafka 2.0. An hour is left for clocks that differ.
const minGroupRetention = 23 * time.Hour

// otherQueue is a queue that works on a topic of this one, or may do so.
type otherQueue struct {
	*site
	report    report // "": it has reported nothing
	isHidden  bool
	isAwaited bool // it is hidden, and has to be seen running before it can cease to hold records back
}

// mayNeedError returns the error for a queue that has not reported how far it has copied a topic. The text names the remedy.
func (q otherQueue) mayNeedError() error {
	if q.isHidden {
		return fmt.Errorf("the queue %q may need them; run it for a few minutes, and then delete it if it is "+
			"not wanted, or allow this one Describe on the topics with the prefix %s", q.queue, topicPrefix)
	}
	return fmt.Errorf("the queue %q may need them; run it, or delete it", q.queue)
}

// otherQueuesOf returns the other queues that may need records of a topic, and stores what it has learned of the hidden ones.
// After an error the list may lack some.
func (t *term) otherQueuesOf(topic string) ([]otherQueue, error) {
	id, _ := t.mirror.Topic(topic)
	remembered, err := t.store.HiddenQueues(id)
	if err != nil {
		return nil, err
	}
	byTopic, topicsErr := queueNames(t.ctx, t.Options)
	byGroup, groupsErr := t.Cluster.QueueGroups(t.ctx)
	if err := cmp.Or(topicsErr, groupsErr); err != nil {
		return nil, fmt.Errorf("cannot list the other queues: %w", err)
	}

	s := survey{term: t, topic: topic, byTopic: byTopic, byGroup: byGroup, hidden: maps.Clone(remembered)}
	names := slices.Concat(byTopic, byGroup, slices.Collect(maps.Keys(remembered)))
	slices.Sort(names)
	var failure error
	for _, name := range slices.Compact(names) {
		if name == t.queue {
			continue
		}
		if err := s.add(newSite(t.Options, name)); err != nil && failure == nil {
			failure = fmt.Errorf("cannot see whether the queue %q needs them: %w", name, err)
		}
	}
	if !maps.Equal(s.hidden, remembered) {
		b := t.store.NewBatch()
		b.SetHiddenQueues(id, s.hidden)
		failure = cmp.Or(failure, b.Commit(false))
	}
	return s.found, failure
}

// survey is the state of otherQueuesOf.
type survey struct {
	term             *term
	topic            string
	byTopic, byGroup []string // the names of the queues that the cluster has listed
	hidden           map[string]meta.HiddenQueue
	found            []otherQueue
}

// add looks at one queue.
func (s *survey) add(other *site) error {
	ctx := s.term.ctx
	if !slices.Contains(s.byTopic, other.queue) {
		exists, err := other.exists(ctx)
		if errors.Is(err, keeper.ErrAccessDenied) {
			return s.addHidden(other)
		}
		if err != nil {
			return err
		}
		if !exists {
			if err := other.confirmMissing(ctx, other.calls, nil); err != nil {
				return err
			}
			delete(s.hidden, other.queue)
			return nil
		}
	}

	g, err := other.Cluster.Group(ctx, other.queue)
	if err != nil {
		return err
	}
	delete(s.hidden, other.queue)
	r := other.reportIn(g)
	if (r == "" || r.lists(s.topic)) && !other.isMadeAhead(ctx) {
		s.found = append(s.found, otherQueue{site: other, report: r})
	}
	return nil
}

// addHidden looks at a queue whose topics are hidden. One that has not shown whether it works on the topic holds the records back
// only while it has a group. Otherwise each deleted queue of any topic would do so for ever.
func (s *survey) addHidden(other *site) error {
	if !slices.Contains(s.byGroup, other.queue) {
		s.addWithoutGroup(other)
		return nil
	}
	g, err := other.Cluster.Group(s.term.ctx, other.queue)
	if err != nil {
		return err
	}

	// A report that lacks the topic proves nothing, since it may be older than the queue's last change of topics.
	r, reportedAt := g.reportAt(s.topic)
	offered := g.offeredTopics()
	known, isKnown := s.hidden[other.queue]
	switch {
	case r.lists(s.topic):
		known.WorksOnTopic = true
		isKnown = true
	case len(offered) > 0:
		known = meta.HiddenQueue{WorksOnTopic: slices.ContainsFunc(offered, func(r report) bool { return r.lists(s.topic) })}
		isKnown = true
	}
	if known.WorksOnTopic {
		known.RanAt = max(known.RanAt, reportedAt)
		if g.Members > 0 {
			known.RanAt = time.Now().UnixMilli()
		}
	}
	delete(s.hidden, other.queue)
	if isKnown {
		s.hidden[other.queue] = known
	}

	if known.WorksOnTopic || !isKnown {
		s.found = append(s.found, otherQueue{site: other, report: r, isHidden: true, isAwaited: !isKnown})
	}
	return nil
}

// addWithoutGroup looks at a hidden queue whose group is gone. If the queue has run too recently for its group to have expired,
// the queue has been deleted. Otherwise it counts if the state remembers that it has worked on the topic.
func (s *survey) addWithoutGroup(other *site) {
	known := s.hidden[other.queue]
	isDeleted := time.Since(time.UnixMilli(known.RanAt)) < cmp.Or(s.term.MinGroupRetention, minGroupRetention)
	if isDeleted || !known.WorksOnTopic {
		delete(s.hidden, other.queue)
		return
	}
	s.found = append(s.found, otherQueue{site: other, isHidden: true, isAwaited: true})
}

// offeredTopics returns the topics of each member that shows any.
func (g Group) offeredTopics() (all []report) {
	for _, offer := range g.Offers {
		if topics := offeredTopics(offer); topics != "" {
			all = append(all, topics)
		}
	}
	return all
}
