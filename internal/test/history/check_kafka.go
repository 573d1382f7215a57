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

// hasKafkaClients reports whether a group has members that are not recorded. A recorded client of package cluster also looks like a Kafka
// client to the server, but its own calls are the better evidence.
func (c *checker) hasKafkaClients(group string) bool {
	isRemote := func(r *reader) bool { return r.session.engine == nil }
	return len(c.log.kafkaTopics(group)) > 0 && !slices.ContainsFunc(c.readersOf(group), isRemote)
}

// checkFetched reports the records of a group's topics that neither a recorded reader nor a Kafka client has got.
func (c *checker) checkFetched(group string) {
	topics := c.log.kafkaTopics(group)
	got, missed := c.splitInput(c.readersOf(group))
	isSettled := map[*stored]bool{}
	for _, r := range got {
		isSettled[r] = true
	}
	for r := range c.log.all {
		isOwed := (r.visible && slices.Contains(topics, r.Topic)) || slices.Contains(missed, r)
		isFetched := slices.ContainsFunc(c.log.evidence, func(e witness.Evidence) bool {
			return e.Reads[r.TopicPartition].HasDelivered(r.offset)
		})
		if isOwed && !isSettled[r] && !isFetched {
			c.add(atLeastOnce, "no member of group %q has got %v", group, r)
		}
	}
}
