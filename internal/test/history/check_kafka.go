package history

import (
	"slices"

	"github.com/runnelmq/runnel/internal/witness"
)

// This file judges groups that have Kafka clients. Their calls cannot be recorded, so it relies on what the engines' servers have seen.

// kafkaEvidence returns the evidence of each engine that has a witness. The lock is held.
func (h *History) kafkaEvidence() (all []witness.Evidence) {
	for _, b := range h.engines {
		if b.Injection.Witness != nil {
			all = append(all, b.Injection.Witness.Evidence())
		}
	}
	return all
}

// kafkaTopics returns the topics that Kafka clients have read for a group.
func (s *Snapshot) kafkaTopics(group string) (topics []string) {
	for _, e := range s.evidence {
		topics = append(topics, e.Groups[group].Topics...)
	}
	return topics
}

// fetchedTopics returns the topics in which the records of a group are judged by the fetches of Kafka clients.
//
// Beside recorded readers, only the subscriptions of members count, since a tool can commit for any group. A recorded client of package
// cluster also looks like a Kafka client to the server, but its own calls are the better evidence.
func (c *checker) fetchedTopics(group string) (topics []string) {
	readers := c.readersOf(group)
	if len(readers) == 0 {
		return c.log.kafkaTopics(group)
	}
	if slices.ContainsFunc(readers, func(r *reader) bool { return r.session.engine == nil || r.blind }) {
		return nil
	}
	for _, e := range c.log.evidence {
		topics = append(topics, e.Groups[group].Subscribed...)
	}
	return topics
}

// checkFetched reports the records that a group has not got, by a recorded reader or, in these topics, by a Kafka client.
func (c *checker) checkFetched(group string, topics []string) {
	got, missed := c.splitInput(c.readersOf(group))
	isRecorded := map[*stored]bool{}
	for _, r := range got {
		isRecorded[r] = true
	}
	isFetched := func(r *stored) bool {
		return slices.ContainsFunc(c.log.evidence, func(e witness.Evidence) bool { return e.Reads[r.TopicPartition].HasDelivered(r.offset) })
	}

	missed = slices.DeleteFunc(missed, func(r *stored) bool { return slices.Contains(topics, r.Topic) })
	for r := range c.log.all {
		if r.visible && slices.Contains(topics, r.Topic) && !isRecorded[r] && !isFetched(r) {
			missed = append(missed, r)
		}
	}
	for _, r := range missed {
		c.add(atLeastOnce, "no member of group %q has got %v", group, r)
	}
}
