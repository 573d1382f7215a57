package history

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/stream"
)

// diagnosis looks for the usual mistakes of programs around a crash. Its checker has the snapshot after the recovery.
type diagnosis struct {
	*checker
	final *checker // has the snapshot after the program has run again
	crash tick
	work  []call // sends and effects before the crash, in order
}

// Diagnose returns likely reasons why a program has gone wrong, the most telling first. crashed has been stopped.
// recovered was read before the program ran again, and final after that.
func (h *History) Diagnose(crashed *Session, recovered, final *Snapshot) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	d := diagnosis{
		checker: h.newChecker(recovered),
		final:   h.newChecker(final),
		crash:   crashed.stopped,
		work:    slices.Clone(h.effects),
	}
	for _, s := range h.sends {
		d.work = append(d.work, s.call)
	}
	slices.SortFunc(d.work, func(a, b call) int { return cmp.Compare(a.began, b.began) })
	d.work = between(d.work, 0, d.crash)

	d.effectsInProcessors()
	d.dirtyReads()
	d.lostSends()
	d.earlyCommits()
	d.repeatedWork()
	d.skippedInput()
	d.repeatedSends()
	return d.lines()
}

// between returns the calls that began in [from, to).
func between(calls []call, from, to tick) []call {
	index := func(t tick) int {
		i, _ := slices.BinarySearchFunc(calls, t, func(c call, t tick) int { return cmp.Compare(c.began, t) })
		return i
	}
	return calls[index(min(from, to)):index(to)]
}

// commitAfter returns the first selected commit between t and the crash, or nil.
func (d *diagnosis) commitAfter(t tick, selects func(commitCall) bool) *commitCall {
	for i, c := range d.commits {
		if c.began > t && c.began < d.crash && selects(c) {
			return &d.commits[i]
		}
	}
	return nil
}

// wentOn returns what the program did between t and the crash that it cannot take back, or "".
func (d *diagnosis) wentOn(t tick) string {
	if effects := between(d.effects, t, d.crash); len(effects) > 0 {
		return effects[0].String()
	}
	if c := d.commitAfter(t, func(c commitCall) bool { return c.reader != nil }); c != nil {
		return c.String()
	}
	for name, g := range d.groups {
		for _, a := range g.acked {
			if a.at > t && a.at < d.crash {
				return fmt.Sprintf("an automatic commit of group %q", name)
			}
		}
	}
	return ""
}

// copies counts the visible records of each content.
func (c *checker) copies() map[topicContent]int {
	n := map[topicContent]int{}
	for r := range c.log.all {
		if r.visible {
			n[topicContent{r.Topic, r.content}]++
		}
	}
	return n
}

// effectsInProcessors finds effects that no abort takes back.
func (d *diagnosis) effectsInProcessors() {
	if i := slices.IndexFunc(d.effects, call.isInProcessor); i >= 0 {
		d.add("effect outside the Tx", "%v was called in a handler or an Update of a processor, which runs again after a crash or a "+
			"failed commit. Keep the result in a Table, or produce the record of a job.", d.effects[i])
	}
}

// lostSends explains the records that were sent and are not in the final log.
func (d *diagnosis) lostSends() {
	copies := d.final.copies()
	for _, s := range d.sends {
		if s.opaque() || s.isOfProcessor() || copies[topicContent{s.topic, s.content}] > 0 {
			continue
		}
		switch tx := s.sender.txn; {
		case s.receipt.Duplicate:
			d.add("sequence used twice", "%v was dropped as a duplicate, because producer %q had reached its Sequence %d "+
				"with other records. Take sequences from the source, or continue from LastSequence.",
				s, s.sender.config.Name, s.sequence)
		case tx != nil:
			if next := d.wentOn(tx.commit.began); tx.commitErr != nil && next != "" {
				d.add("lost error", "%v failed (%v), and the program continued to %s.", tx.commit, tx.commitErr, next)
			}
		case s.err != nil && d.wentOn(s.ended) != "":
			d.add("lost error", "%v failed (%v) and is not in the log, but the program continued to %s.",
				s, s.err, d.wentOn(s.ended))
		case (s.ended == never || s.err != nil) && s.returned < d.crash && s.call.name == "Produce":
			outcome := "had no outcome at the crash"
			if s.err != nil {
				outcome = fmt.Sprintf("failed (%v)", s.err)
			}
			if next := d.wentOn(s.returned); next != "" {
				outcome += ", but the program had continued to " + next
			}
			d.add("outcome not awaited", "%v %s. It is not in the log. Wait for the callback and check its error.", s, outcome)
		case s.err == nil && s.ended < d.crash && s.receipt.Acks != stream.AcksSynced && (d.missing(s) || !d.placed(s)):
			d.add("weak Acks", "%v was acknowledged as %q, and is lost. "+
				"Only AcksSynced survives a power cut or a failed sync.", s, s.receipt.Acks)
		}
	}
}

// repeatedSends finds records that are in the log twice, because the program sent them again.
func (d *diagnosis) repeatedSends() {
	copies := d.final.copies()
	first := map[topicContent]*send{}
	for _, s := range d.sends {
		k := topicContent{s.topic, s.content}
		switch before := first[k]; {
		case copies[k] < 2 || s.refused() || s.isOfProcessor():
		case before == nil:
			first[k] = s
		case before.err != nil || (before.call.began < d.crash && s.call.began > d.log.began):
			d.add("sent again", "%v reached the log, and the program sent it again after a crash or an unknown outcome. "+
				"Use ProducerConfig.Name and Record.Sequence, or a transaction with SendOffsets.", before)
		}
	}
}

// dirtyReads finds deliveries of records that were aborted, or that the crash took.
func (d *diagnosis) dirtyReads() {
	for _, got := range d.deliveries {
		switch r := d.final.log.at(got.position); {
		case !got.reader.isOfProgram() || !d.final.checkable(got) || d.final.removed(got.position, nil):
		case d.final.inLog(got) && !r.visible && !d.final.undecided(r):
			d.add("aborted record read", "%v got %v, whose transaction did not commit. Do not set Isolation to ReadUncommitted.",
				got.reader, got.stored)
		case !d.final.inLog(got):
			d.add("unsynced record read", "%v got %v, and then a power cut or a failed sync took it. "+
				"Set Visibility to Durable.", got.reader, got.stored)
		}
	}
}

// committed reports whether the reader's group was past a delivery after the recovery.
func (d *diagnosis) committed(got *delivery) bool {
	return got.offset < d.log.offsets[got.reader.config.Group][got.TopicPartition].Offset
}

// earlyCommits looks at the last committed poll of each reader. It expects one send or effect for each record.
func (d *diagnosis) earlyCommits() {
	for _, r := range d.readers {
		var committed []*delivery
		for _, got := range d.deliveries {
			if got.reader == r && got.poll.ended < d.crash && d.committed(got) {
				committed = append(committed, got)
			}
		}
		inTxn := func(c commitCall) bool { return c.group == r.config.Group && c.reader == nil }
		if len(committed) == 0 || r.opened.name == "Process" || d.commitAfter(0, inTxn) != nil {
			continue
		}

		last := committed[len(committed)-1]
		p := last.poll
		firstOfPoll := slices.IndexFunc(committed, func(got *delivery) bool { return got.poll == p })
		n := len(committed) - firstOfPoll
		c := d.commitAfter(p.ended, func(c commitCall) bool { return c.reader == r })
		switch total := len(between(d.work, committed[0].poll.ended, d.crash)); {
		case c != nil && len(between(d.work, p.ended, c.began)) == 0:
			d.add("commit before the work", "%v got %v, and %v came before any work on it. "+
				"It is not delivered again after the crash.", r, last.stored, c)
		case c != nil && c.offsets == nil && p.finished > d.crash && len(between(d.work, p.ended, d.crash)) < n:
			d.add("commit of a whole poll", "%v covered all %d records of the last poll of %v, up to %v, "+
				"and the crash came before they were done. Commit after the last one, or use CommitRecords.",
				c, n, r, last.position)
		case c == nil && total < len(committed):
			d.add("automatic commit ahead of the work", "%v had committed %d records at the crash, up to %v, after only %d "+
				"sends and calls of Do. A record counts as done at the next poll, or when its handler returns.",
				r, len(committed), last.position, total)
		}
	}
}

// repeatedWork finds records that were worked on before the crash and delivered again after it.
func (d *diagnosis) repeatedWork() {
	before := map[groupPosition]*delivery{}
	for _, got := range d.deliveries {
		if got.poll.ended < d.crash {
			before[got.key()] = cmp.Or(before[got.key()], got)
		} else if old := before[got.key()]; old != nil && got.reader.isOfProgram() && old.content == got.content {
			d.explainRepeat(old, got.reader)
		}
	}
}

// explainRepeat reports a second delivery if lasting work had followed the first: an effect, or a send that stays.
func (d *diagnosis) explainRepeat(got *delivery, again *reader) {
	lasting := between(d.effects, got.poll.ended, d.crash)
	var tx *transaction
	for _, s := range d.sends {
		if s.call.began < got.poll.ended || s.call.began > d.crash {
			continue
		}
		t := s.sender.txn
		plain := t == nil && s.sequence == 0 && !s.refused() // nothing would drop a second copy of it
		if plain || (t != nil && d.hasCommitted(t)) {
			lasting = []call{s.call}
			tx = t
			break
		}
	}
	if len(lasting) == 0 {
		return
	}

	// A commit that names the offset of the partition's last record in the poll, and not the one after it.
	short := d.commitAfter(got.poll.ended, func(c commitCall) bool {
		o, ok := c.offsets[got.TopicPartition]
		return ok && c.group == again.config.Group && o.Offset == got.offset && c.began < got.poll.finished &&
			!slices.ContainsFunc(got.poll.deliveries, func(other *delivery) bool {
				return other.TopicPartition == got.TopicPartition && other.offset > got.offset
			})
	})

	fact := fmt.Sprintf("%v got %v again after the crash, but %v had already followed it", again, got.stored, lasting[0])
	switch {
	case again.seek.name != "":
		d.add("offsets kept by hand", "%s. %v set the position: store it in one step with the work.", fact, again.seek)
	case short != nil && short.name != "CommitRecords":
		d.add("offset off by one", "%s. %v named the record's own offset: commit that of the next record.", fact, short)
	case tx != nil && len(tx.offsets) == 0:
		d.add("offsets outside the transaction", "%s. %v had no offsets: use SendOffsets.", fact, tx.commit)
	case again.opened.name == "Process":
		d.add("work outside the transaction", "%s. Process undoes only what goes through its Txn.", fact)
	default:
		d.add("work repeated", "%s. Delivery is at least once: make the work idempotent, or use Process.", fact)
	}
}

// skippedInput finds records that the readers after the crash have passed over.
func (d *diagnosis) skippedInput() {
	for _, r := range d.readers {
		if r.opened.began < d.log.began || !r.isOfProgram() {
			continue
		}
		_, missed := d.final.splitInput(d.readersOf(r.config.Group))
		for _, x := range missed {
			_, hasOffset := d.log.offsets[r.config.Group][x.TopicPartition]
			if err := r.paused[x.TopicPartition]; err != nil {
				d.add("partition not resumed", "%v never got %v. A PartitionError (%v) pauses it until Consumer.Resume.", r, x, err)
			} else if r.seek.name != "" {
				d.add("offsets kept by hand", "%v never got %v. %v set the position.", r, x, r.seek)
			} else if r.startsAtEnd() && !hasOffset {
				d.add("start at the log end", "%v never got %v. It had no committed offset, and started at the log end: "+
					"set Reset to ResetEarliest.", r, x)
			}
		}

		if r.seek.name == "" {
			continue
		}
		_, missed = d.final.splitInput([]*reader{r})
		for _, x := range d.deliveries {
			if x.poll.ended < d.crash && x.poll.finished > d.crash && x.reader.config.Group == r.config.Group &&
				slices.Contains(missed, d.final.log.at(x.position)) {
				d.add("offsets kept by hand", "%v was in work at the crash, and %v then skipped it. "+
					"Store the position in one step with the work.", x.stored, r.seek)
			}
		}
	}
}
