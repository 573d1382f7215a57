package history

import (
	"slices"
	"time"
)

// startedOver reports whether the queue may have forgotten what a reader did in the partition of l.
func (h *History) startedOver(l *lease, since *reader) bool {
	return h.deletedSince(l.Topic, since.opened.began) || l.reader.group().movedSince(since.opened.began)
}

// checkLease checks a job's new lease, which holds, against the one before it.
func (h *History) checkLease(j *job, l *lease) {
	r, old := l.reader, j.lease
	if r.group().deleted {
		return
	}
	if j.acceptedBy != nil && !h.startedOver(l, j.acceptedBy) {
		h.found.add(duplication, "%v delivered %v again after it was accepted", r, l.stored)
	}
	if old == nil || !old.holds() || old.reader.era != r.era || h.deletedSince(l.Topic, old.reader.opened.began) {
		return
	}
	if old.queue == l.queue || old.attempt != l.attempt { // a closing engine may pass an attempt to another Queue
		h.found.add(ownership, "%v gave %v to a second worker while the lease of attempt %d held", r, l.stored, old.attempt)
	}
}

// keyQueue is the jobs of one key in a partition.
type keyQueue struct {
	inWork  []*lease // may have leases that have ended
	highest *lease   // by offset
}

// overtaking is a job that has started after a later one of its key, although PerKey is 1.
type overtaking struct{ earlier, later *lease }

// crowding is a job that has started while its rivals had all slots of its key.
type crowding struct {
	*lease
	rivals []*lease
	perKey int
}

// acquireSlot notes a lease that holds. If its key has no slot for it, acquireSlot returns the leases that have them.
func (h *History) acquireSlot(l *lease) (rivals []*lease) {
	g := l.reader.group()
	if l.content.noKey || g.perKey == unlimited {
		return nil
	}
	ofKey := entry(&g.keyQueues, partitionKey{l.TopicPartition, l.content.key})
	switch later := ofKey.highest; {
	case later == nil || later.offset <= l.offset || h.startedOver(l, later.reader):
		ofKey.highest = l
	case g.perKey == 1 && l.content.notBefore == 0: // a scheduled job joins the queue of its key only when it is due
		g.overtaken = append(g.overtaken, overtaking{l, later})
	}

	ofKey.inWork = slices.DeleteFunc(ofKey.inWork, func(old *lease) bool {
		return !old.holds() || old.offset == l.offset || old.reader.era != l.reader.era || h.startedOver(l, old.reader)
	})
	if len(ofKey.inWork) >= g.perKey {
		rivals = slices.Clone(ofKey.inWork)
	}
	ofKey.inWork = append(ofKey.inWork, l)
	return rivals
}

// noteRivals notes a job that has started beside rivals.
func (s *Session) noteRivals(l *lease, rivals []*lease) {
	if len(rivals) == 0 {
		return
	}
	s.noteAlive(func(tick) {
		g := l.reader.group()
		g.crowded = append(g.crowded, crowding{l, rivals, g.perKey})
	})
}

// checkKeyLimits checks that no key has had more than PerKey jobs in work.
func (c *checker) checkKeyLimits() {
	for _, g := range c.groups {
		for _, x := range g.crowded {
			if c.checkable(x.delivery) {
				c.add(ownership, "%v started %v while offset %d was in work, and PerKey is %d",
					x.reader, x.stored, x.rivals[0].offset, x.perKey)
			}
		}
	}
}

// checkDue reports a job that has started before its NotBefore, unless Jobs.RunNow has made it due.
func (s *Session) checkDue(l *lease) {
	if s.engine == nil || s.engine.Injection.HasCustomClock() { // that may have stepped back since the job started
		return
	}
	now := s.engine.NowMillis()
	if l.content.notBefore <= now || dueTime(s.engine, l.reader.config.Group, l.position) <= now {
		return
	}
	s.noteAlive(func(tick) {
		early := time.UnixMilli(l.content.notBefore).Sub(time.UnixMilli(now))
		s.history.found.add(order, "%v started %v, which is due only in %v", l.reader, l.stored, early)
	})
}

// checkKeyOrder checks that the jobs of a key have started in the order of the log. A dead job that is brought back
// comes after later ones.
func (c *checker) checkKeyOrder() {
	for name, g := range c.groups {
		if c.log.counts[name].Redriven > 0 || g.deleted {
			continue
		}
		for _, o := range g.overtaken {
			if c.checkable(o.earlier.delivery) && o.earlier.reader.session.engine != nil && !c.mayBeCompacted(o.earlier) {
				c.add(order, "%v started %v after offset %d, and PerKey is 1", o.earlier.reader, o.earlier.stored,
					o.later.offset)
			}
		}
	}
}

// owed returns those of the records that a group has never got and should have. A queue does not owe a job that is not
// due, or that it has finished by a rule of its own. Duplicates and cancelled jobs leave only a count behind, so that
// many finished jobs are excused.
func (c *checker) owed(name string, missed []*stored) (owed []*stored) {
	q := c.log.queues[name]
	if q == nil {
		return missed
	}
	g := entry(&c.groups, name)
	spare := c.log.counts[name]
	for _, r := range missed {
		switch {
		case g.rewound && !slices.Contains(q.topics, r.Topic): // DeleteOffsets has removed it
		case q.unfinished[r.position]:
			if r.content.notBefore <= q.now {
				owed = append(owed, r)
			}
		case g.skippedUnknown || r.offset < g.skipped[r.TopicPartition]:
		case r.content.hasID && spare.Duplicates > 0:
			spare.Duplicates--
		case spare.Cancelled > 0:
			spare.Cancelled--
		default:
			owed = append(owed, r)
		}
	}
	return owed
}

// mayBeCompacted reports whether compaction may have removed a job's record, which ends its wait.
func (c *checker) mayBeCompacted(l *lease) bool {
	log := c.log.partitions[l.TopicPartition]
	return log == nil || (log.compacted && c.log.at(l.position) == nil)
}
