package history

import (
	"errors"

	"github.com/runnelmq/runnel/stream"
)

type topicContent struct {
	topic   string
	content content
}

type partitionKey struct {
	stream.TopicPartition
	key string
}

// placed reports whether s was acknowledged with an offset, in a topic that still exists.
func (c *checker) placed(s *send) bool {
	return s.ended < c.log.began && s.err == nil && s.receipt.Offset >= 0 && !c.deletedSince(s.receipt.Topic, s.call.began)
}

// volatile reports whether a power cut or a failed sync may have taken s.
func (c *checker) volatile(s *send) bool {
	if tx := s.sender.txn; tx != nil { // Process hides the errors that tell of a failed sync
		return tx.committed == never && (s.call.began < c.lastLoss || (tx.process && s.receipt.LeaderEpoch >= 0))
	}
	return s.receipt.Acks != stream.AcksSynced && s.call.began < c.lastLoss
}

// find returns the record of s in the log, or nil.
func (c *checker) find(s *send) *stored {
	if c.origin[s.position()] != s {
		return nil
	}
	return c.log.at(s.position())
}

// missing reports whether s was acknowledged, and is neither readable, nor removed, nor behind an open transaction.
func (c *checker) missing(s *send) bool {
	known := &s.content
	if s.opaque() {
		known = nil
	}
	r := c.find(s)
	return c.placed(s) && !c.removed(s.position(), known) && (r == nil || (!r.visible && !c.undecided(r)))
}

// checkLoss checks that the log has each acknowledged record that was sent outside a transaction.
func (c *checker) checkLoss() {
	for _, s := range c.sends {
		if s.sender.txn != nil || c.volatile(s) || !c.missing(s) {
			continue
		}

		hint := ""
		if s.receipt.Acks != stream.AcksSynced {
			hint = "; after a power cut or a failed sync, call History.AllowUnsyncedLoss"
		}
		var there any = "nothing"
		if other := c.origin[s.position()]; other != nil {
			there = other
		} else if r := c.log.at(s.position()); r != nil {
			there = r.content
		}
		c.add(loss, "%v was acknowledged as %v at %v, but the log has %v there%s",
			s, s.receipt.Acks, s.position(), there, hint)
	}
}

// checkSendOrder checks that each producer's records are in call order, and that a name's sequences rise.
func (c *checker) checkSendOrder() {
	for _, tp := range c.log.order {
		latest := map[*stream.ProducerConfig]*send{} // by producer: the last that it sent of those seen so far
		named := map[string]*send{}                  // by producer name: the last with a sequence
		for _, r := range c.log.partitions[tp].records {
			s := c.origin[r.position]
			if s == nil {
				continue
			}
			producer := s.sender.config
			switch before := latest[producer]; {
			case before != nil && s.precedes(before):
				c.add(order, "%v is at %v, after %v, which was sent later", s, r.position, before)
			case before == nil || s.call.began >= before.call.began:
				latest[producer] = s
			}

			if producer.Name == "" || s.sequence == 0 || s.opaque() {
				continue
			}
			if before := named[producer.Name]; before != nil && s.sequence <= before.sequence {
				c.add(duplication, "producer %q has sequence %d at %v, after sequence %d",
					producer.Name, s.sequence, r.position, before.sequence)
			}
			named[producer.Name] = s
		}
	}
}

// precedes reports whether s was certainly sent before other: its call had returned when other's call began, or it came earlier in the
// same call.
func (s *send) precedes(other *send) bool {
	return s.returned < other.call.began || (s.call.began == other.call.began && s.index < other.index)
}

// refused reports whether the client has said that no ReadCommitted consumer will see s.
func (s *send) refused() bool {
	if tx := s.sender.txn; tx != nil && !tx.mayCommit() {
		return true
	}
	return (s.err != nil && !errors.Is(s.err, stream.ErrOutcomeUnknown)) || s.receipt.Duplicate
}

// checkSurplus checks that no content is in the log more often than it was sent. Records before a partition's first
// known one, and those with a content that was never sent, come from other clients.
func (c *checker) checkSurplus() {
	spare := map[topicContent]int{}     // sends that may be in the log at a place that is not known
	example := map[topicContent]*send{} // a send to name in a finding
	for _, s := range c.sends {
		k := topicContent{s.topic, s.content}
		if !s.opaque() && (example[k] == nil || s.refused()) {
			example[k] = s
		}
		if c.find(s) == nil && !s.refused() {
			if s.opaque() {
				k = topicContent{} // stands for any record
			}
			spare[k]++
		}
	}

	reached := map[stream.TopicPartition]bool{} // the scan has passed its first known record
	for r := range c.log.all {
		k := topicContent{r.Topic, r.content}
		switch s := example[k]; {
		case c.origin[r.position] != nil:
			reached[r.TopicPartition] = true
		case s == nil || !r.visible || !reached[r.TopicPartition]:
		case spare[k] > 0:
			spare[k]--
		case spare[topicContent{}] > 0:
			spare[topicContent{}]--
		case s.err != nil:
			c.add(duplication, "%v is at %v, although it was refused: %v", s, r.position, s.err)
		default:
			c.add(duplication, "%v is in the log more often than it was sent: again at %v", s, r.position)
		}
	}
}

// mayCommit reports whether the program has tried to commit tx, and has not aborted it.
func (tx *transaction) mayCommit() bool { return tx.commit.began != 0 && !tx.aborted }

// evidence returns a record of tx that is visible and one that is missing. Either may be nil.
func (c *checker) evidence(tx *transaction) (visible, missing *send) {
	for _, s := range tx.sends {
		if r := c.find(s); r != nil && r.visible {
			visible = s
		} else if c.missing(s) {
			missing = s
		}
	}
	return visible, missing
}

// hasCommitted reports whether tx has committed for certain.
func (c *checker) hasCommitted(tx *transaction) bool {
	visible, _ := c.evidence(tx)
	return visible != nil || tx.committed < c.log.began
}

// checkTransactions checks that each transaction is visible whole or not at all, with its offsets.
func (c *checker) checkTransactions() {
	for _, tx := range c.txns {
		switch visible, missing := c.evidence(tx); {
		case visible != nil && !tx.mayCommit():
			c.add(atomicity, "%v is visible at %v, but its transaction was not committed", visible, visible.position())
		case visible != nil && missing != nil:
			c.add(atomicity, "%v is visible at %v, but %v of the same transaction is not",
				visible, visible.position(), missing)
		case missing != nil && tx.committed < c.log.began:
			c.add(atomicity, "%v succeeded, but %v is not visible at %v", tx.commit, missing, missing.position())
		case c.hasCommitted(tx):
			for p, offset := range tx.offsets {
				if c.KeepsOffsets && c.offsetLost(p, offset, tx.opened) {
					c.add(atomicity, "%v has committed, but not its offset %d of group %q in %v",
						tx.commit, offset, p.group, p.TopicPartition)
				}
			}
		}
	}
	c.checkProcessedOnce(func(tx *transaction, d *delivery) bool {
		return tx.process && c.KeepsOffsets && !d.reader.group().rewound && !d.reader.shares
	})
}

// checkProcessedOnce checks that none of the selected deliveries is an input of two committed transactions.
func (c *checker) checkProcessedOnce(selects func(*transaction, *delivery) bool) {
	first := map[groupPosition]*transaction{}
	for _, tx := range c.txns {
		if !c.hasCommitted(tx) {
			continue
		}
		for _, d := range tx.inputs {
			if !selects(tx, d) || !c.inLog(d) {
				continue
			}
			if other := first[d.key()]; other != nil && other != tx {
				c.add(exactlyOnce, "%v has processed %v in two committed transactions, the second by %v",
					d.reader, d.stored, tx.commit)
			}
			first[d.key()] = tx
		}
	}
}
