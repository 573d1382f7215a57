package history

import (
	"slices"

	"github.com/runnelmq/runnel/stream"
)

// Rule is a promise that a program makes. The zero value promises nothing.
type Rule struct {
	topic string // that the snapshot must hold
	group string // whose jobs it must hold
	check func(*checker)
}

// NoDuplicates promises that no two committed records of a topic are equal.
func NoDuplicates(topic string) Rule {
	return Rule{topic: topic, check: func(c *checker) {
		first := map[content]position{}
		for r := range c.log.all {
			if r.Topic != topic || !r.visible {
				continue
			}
			if p, ok := first[r.content]; ok {
				c.add(duplication, "%v is also at %v", r, p)
			}
			first[r.content] = r.position
		}
		if !slices.ContainsFunc(c.log.order, func(tp stream.TopicPartition) bool { return tp.Topic == topic }) {
			c.add(duplication, "there is no topic %q", topic)
		}
	}}
}

// AtLeastOnce promises that a group or queue has got every committed record of its topics that it is owed.
func AtLeastOnce(group string) Rule {
	return Rule{group: group, check: func(c *checker) {
		if topics := c.fetchedTopics(group); len(topics) > 0 {
			c.checkFetched(group, topics)
		} else {
			c.checkDelivered(atLeastOnce, group)
		}
	}}
}

// ExactlyOnce promises that each committed record of a group's topics is an input of one committed transaction.
func ExactlyOnce(group string) Rule {
	return Rule{check: func(c *checker) {
		if len(c.readersOf(group)) == 0 && len(c.fetchedTopics(group)) > 0 {
			c.add(exactlyOnce, "cannot follow the transactions of the Kafka clients in group %q; use streamtest.TortureService", group)
			return
		}
		c.checkProcessedOnce(func(_ *transaction, d *delivery) bool { return d.reader.config.Group == group })
		inputs := map[groupPosition]bool{}
		upTo := map[groupPartition]int64{} // the highest offsets that transactions have committed
		for _, tx := range c.txns {
			if _, missing := c.evidence(tx); missing != nil || !tx.mayCommit() {
				continue
			}
			for _, d := range tx.inputs {
				inputs[d.key()] = true
			}
			for p, offset := range tx.offsets {
				if !tx.process { // the program may repeat an aborted transaction from memory
					upTo[p] = max(upTo[p], offset)
				}
			}
		}

		for _, r := range c.checkDelivered(exactlyOnce, group) {
			covered := inputs[groupPosition{group, r.position}] || r.offset < upTo[groupPartition{group, r.TopicPartition}]
			if !covered || r.offset >= c.log.offsets[group][r.TopicPartition].Offset {
				c.add(exactlyOnce, "group %q got %v, but no transaction has committed its offset", group, r)
			}
		}
	}}
}

// checkDelivered reports the records that a group has not got, and returns the others.
func (c *checker) checkDelivered(kind, group string) []*stored {
	readers := c.readersOf(group)
	switch {
	case len(readers) == 0:
		c.add(kind, "no recorded consumer or queue has the group %q", group)
	case slices.ContainsFunc(readers, func(r *reader) bool { return r.blind }):
		c.add(kind, "cannot follow group %q: an interceptor changes the topic, partition or offset of records", group)
		return nil
	}
	got, missed := c.splitInput(readers)
	for _, r := range c.owed(group, missed) {
		c.add(kind, "%v never got %v", readers[0], r)
	}
	return got
}

// readersOf returns the readers of a group; for "", those without a group, except observers and those of processors.
func (c *checker) readersOf(group string) (readers []*reader) {
	for _, r := range c.readers {
		if r.config.Group == group && (group != "" || r.isOfProgram()) {
			readers = append(readers, r)
		}
	}
	return readers
}

// splitInput returns the committed records that the readers have asked for.
func (c *checker) splitInput(readers []*reader) (got, missed []*stored) {
	delivered := map[stored]bool{}
	for _, d := range c.deliveries {
		if slices.Contains(readers, d.reader) {
			delivered[stored{d.position, d.epoch, d.content, true}] = true
		}
	}
	for r := range c.log.all {
		if delivered[*r] {
			got = append(got, r)
		} else if r.visible && slices.ContainsFunc(readers, func(x *reader) bool { return x.reads(r.TopicPartition) }) {
			missed = append(missed, r)
		}
	}
	return got, missed
}
