package history

import (
	"cmp"

	"github.com/runnelmq/runnel/stream"
)

type groupPosition struct {
	group string
	position
}

func (d *delivery) key() groupPosition { return groupPosition{d.reader.config.Group, d.position} }

// checkable reports whether the snapshot can tell something about d.
func (c *checker) checkable(d *delivery) bool {
	return d.poll.ended < c.log.began && !d.reader.blind && !c.deletedSince(d.Topic, d.reader.opened.began)
}

// inLog reports whether the log still has the record that d delivered.
func (c *checker) inLog(d *delivery) bool {
	r := c.log.at(d.position)
	return c.checkable(d) && r != nil && d.content.comesFrom(r.content) && r.epoch == d.epoch
}

// checkDeliveries checks that readers got the records of the log, in order and without a gap.
func (c *checker) checkDeliveries() {
	type readerPartition struct {
		*reader
		stream.TopicPartition
	}
	last := map[readerPartition]*delivery{}
	for _, d := range c.deliveries {
		k := readerPartition{d.reader, d.TopicPartition}
		config := &d.reader.config
		before := last[k]
		last[k] = d
		switch r := c.log.at(d.position); {
		case !c.checkable(d) || c.removed(d.position, nil):
		case c.inLog(d):
			if config.Isolation == stream.ReadCommitted && !r.visible && !c.undecided(r) {
				c.add(atomicity, "%v got %v, which was aborted", d.reader, d.stored)
			}
			if before != nil && c.inLog(before) && d.follows(before) {
				c.checkNext(before, d)
			}
		case d.reader.opened.began < c.lastLoss && config.Visibility != stream.Durable:
			// A power cut or a failed sync may have taken it.
		case r == nil:
			c.add(loss, "%v got %v, which is not in the log", d.reader, d.stored)
		default:
			c.add(phantom, "%v got %v, but the log has another record there: %v", d.reader, d.stored, r.content)
		}
	}
}

// follows reports whether d must come directly after before in the log, because nothing can have moved the position between the two
// deliveries. It is false for a reader with interceptors, which may reorder a poll.
func (d *delivery) follows(before *delivery) bool {
	a, b := before.poll, d.poll
	undisturbed := a.series != 0 && a.series == b.series && a.member == b.member
	return len(d.reader.config.Interceptors) == 0 && (a == b || undisturbed)
}

// checkNext checks that d has a higher offset than the delivery before it, and that no visible record lies between.
func (c *checker) checkNext(before, d *delivery) {
	if d.offset <= before.offset {
		c.add(order, "%v got %v after offset %d, without a seek or a rebalance", d.reader, d.stored, before.offset)
	}
	for _, r := range c.log.partitions[d.TopicPartition].from(before.offset + 1) {
		if r.offset >= d.offset {
			break
		}
		if r.visible {
			c.add(loss, "%v got offset %d and then %d, but not %v", d.reader, before.offset, d.offset, r)
		}
	}
}

// checkOwners checks that a partition delivers to one member in each generation.
func (c *checker) checkOwners() {
	type term struct {
		groupPartition
		era        int
		generation int32
	}
	owners := map[term]string{}
	for _, d := range c.deliveries {
		m, r := d.poll.member, d.reader
		if !d.poll.settled || m.MemberID == "" || m.Generation < 0 || r.shares || r.group().deleted || !c.checkable(d) {
			continue
		}
		k := term{groupPartition{m.Group, d.TopicPartition}, r.era, m.Generation}
		member := cmp.Or(m.InstanceID, m.MemberID) // a static member may change its id within a generation
		if owner := owners[k]; owner != "" && owner != member {
			c.add(ownership, "members %s and %s of %v both read %v in generation %d",
				owner, member, r, d.TopicPartition, m.Generation)
		}
		owners[k] = member
	}
}

// offsetLost reports whether a group is behind an offset that it committed after since, for no known reason.
func (c *checker) offsetLost(p groupPartition, offset int64, since tick) bool {
	stored, ok := c.log.offsets[p.group][p.TopicPartition]
	g := entry(&c.groups, p.group)
	excused := g.rewound || (g.inTxns && g.direct) || c.deletedSince(p.Topic, since)
	return (ok || c.KeepsOffsets) && stored.Offset < offset && !excused
}

// checkCommits checks that no acknowledged commit is lost.
func (c *checker) checkCommits() {
	for name, g := range c.groups {
		for tp, acked := range g.acked {
			lost := c.offsetLost(groupPartition{name, tp}, acked.offset, acked.reader.opened.began)
			if lost && acked.at < c.log.began && !acked.reader.shares {
				c.add(loss, "group %q has committed offset %d of %v, but is at %d",
					name, acked.offset, tp, c.log.offsets[name][tp].Offset)
			}
		}
	}
}
