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
	case g.jobs[l.position].hasSuspended:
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

// checkDue reports a job that has started before its NotBefore, unless the queue has made it due, as RunNow does.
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
// comes after later ones, and so may one that is rescheduled.
func (c *checker) checkKeyOrder() {
	for name, g := range c.groups {
		if counts := c.log.counts[name]; counts.Redriven > 0 || counts.Rescheduled > 0 || g.deleted {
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
// due, or that it has finished by a rule of its own. Duplicates, replaced and cancelled jobs leave only a count behind,
// so that many finished jobs are excused.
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
			if r.content.notBefore <= q.now && !q.scheduled[r.position] {
				owed = append(owed, r)
			}
		case g.skippedUnknown || r.offset < g.skipped[r.TopicPartition]:
		case spare.Replaced > 0 && c.mayBeReplaced(r):
			spare.Replaced--
		case r.content.id != "" && !r.content.replaces && spare.Duplicates > 0:
			spare.Duplicates--
		case spare.Cancelled > 0:
			spare.Cancelled--
		default:
			owed = append(owed, r)
		}
	}
	return owed
}

// mayBeReplaced reports whether another record can have taken the id of r: a later one, or one of another partition.
func (c *checker) mayBeReplaced(r *stored) bool {
	if c.replacers == nil {
		c.findReplacers()
	}
	return r.content.id != "" && slices.ContainsFunc(c.replacers[r.content.id], func(other position) bool {
		return other.TopicPartition != r.TopicPartition || other.offset > r.offset
	})
}

// findReplacers also looks at the sends, since DeleteFinished may have removed their records.
func (c *checker) findReplacers() {
	c.replacers = map[string][]position{}
	for r := range c.log.all {
		if r.visible && r.content.replaces {
			c.replacers[r.content.id] = append(c.replacers[r.content.id], r.position)
		}
	}
	for _, s := range c.sends {
		if s.content.replaces && !s.refused() && c.find(s) == nil {
			c.replacers[s.content.id] = append(c.replacers[s.content.id], s.position())
		}
	}
}

// checkFinishes checks that each Finish has both ended its job and committed its records, or has done neither.
func (c *checker) checkFinishes() {
	for name, g := range c.groups {
		for _, f := range g.finishes {
			l := f.lease
			j := g.jobs[l.position]
			if g.deleted || j == nil || j.lease == nil || !c.checkable(l.delivery) || c.startedOver(l, l.reader) {
				continue
			}
			hasRunAgain := j.lease.began > f.txn.commit.began && j.lease != l
			_, missing := c.evidence(f.txn)
			switch {
			case c.hasCommitted(f.txn) && hasRunAgain:
				c.add(duplication, "%v delivered %v again after %v had committed", j.lease.reader, l.stored, f.txn.commit)
			case missing != nil && f.returned == never && j.lease == l && c.hasSucceeded(name, l):
				c.add(loss, "%v has ended %v, but its %v is not visible", f.txn.commit, l.stored, missing)
			}
		}
	}
}

// hasSucceeded reports whether a job is known to be finished, and the queue has had no other way to finish it.
func (c *checker) hasSucceeded(name string, l *lease) bool {
	q, counts := c.log.queues[name], c.log.counts[name]
	if q == nil || q.unfinished[l.position] || c.log.at(l.position) == nil {
		return false
	}
	return counts.Cancelled == 0 && counts.Dismissed == 0 && !c.mayBeReplaced(&l.stored)
}

// mayBeCompacted reports whether compaction may have removed a job's record, which ends its wait.
func (c *checker) mayBeCompacted(l *lease) bool {
	log := c.log.partitions[l.TopicPartition]
	return log == nil || (log.compacted && c.log.at(l.position) == nil)
}
