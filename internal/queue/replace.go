package queue

import (
	"bytes"
	"context"
	"fmt"
	"strconv"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// A record with kafka.HeaderReplace takes its id from the job that has it. That is decided when the record is classified,
// so it holds for any producer, and one commit stores the end of the old job together with the new one.

// replaceLimitOf returns the value of a record's header in ms, and whether it has the header.
func replaceLimitOf(rec *Record) (limit int64, ok bool, _ error) {
	text, ok := rec.Header(kafka.HeaderReplace)
	if !ok || len(text) == 0 {
		return 0, ok, nil
	}
	limit, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil || limit < 0 {
		return 0, true, fmt.Errorf("the header %s is %.40q, and not a number of milliseconds", kafka.HeaderReplace, text)
	}
	return min(limit, maxDueMillis), true, nil
}

// takeID frees the id for a job that replaces others, and gives the job what it inherits from them. isSuperseded says that the id
// stays with a later record.
func (p *partition) takeID(job *jobtable.Job, rec *Record) (isSuperseded bool, err error) {
	q := p.queue
	q.loadSuccessors()
	if err := p.loadSuccessors(); err != nil {
		return false, err
	}
	expected := p.successors.At(job.Offset, job.ID)
	if expected.IsSuperseded {
		return true, nil
	}
	if !expected.IsNextRound {
		q.lines.SupersedeNextRounds(job.ID)
		if err := p.supersedeDead(job); err != nil {
			return false, err
		}
	}

	for owner, err := range q.ownersOf(job.ID) {
		if err == nil && !isSuperseded {
			isSuperseded, err = p.takeIDFrom(owner, job, rec, expected.IsNextRound)
		}
		if err != nil {
			return false, err
		}
	}
	return isSuperseded, nil
}

// takeIDFrom is the part of takeID for the owner in one topic.
func (p *partition) takeIDFrom(owner idOwner, job *jobtable.Job, rec *Record, isNextRound bool) (isSuperseded bool, err error) {
	other := owner.partition
	isOpen := false
	if owner.IsOpen() && (other != p || owner.Offset != rec.Offset) {
		if isOpen, err = other.hasOpenJob(job.ID, owner.Offset); err != nil {
			return false, err
		}
	}
	if !isOpen {
		return false, other.forget(job.ID, owner.Owner)
	}

	old, err := other.table.GetSingle(owner.Offset)
	if err != nil {
		return false, err
	}
	isLater := p.isReplacedBy(other, &old, rec)
	if sabotage.On(sabotage.ReplaceDropped) {
		isLater = isLater || old.State == jobtable.InWork
	}
	if isLater {
		return true, nil
	}

	e := event{kind: replaced}
	heir := *job
	if !isNextRound {
		limit, _, _ := replaceLimitOf(rec) // jobOf has checked it
		e.isOverdue = debounce(&heir, &old, limit, rec.Timestamp, p.queue.now.wall)
	}
	if other != p {
		heir.ReadyBatch = 0 // each partition has a line of its own
	}
	if _, err := other.apply(old, old, e); err != nil {
		return false, err
	}
	*job = heir
	return false, nil
}

// isReplacedBy reports whether an open job of the partition other is a later replacement than a record of p.
func (p *partition) isReplacedBy(other *partition, open *jobtable.Job, rec *Record) bool {
	if !open.Is(jobtable.Replaces) {
		return false
	}
	if other == p {
		return open.Offset > rec.Offset
	}

	// An open queue reads records as they come. Of those that came while it was closed, only the timestamps have the order.
	if !p.cameWhileClosed(rec.Offset) || !other.cameWhileClosed(open.Offset) {
		return false
	}
	rival, ok, _, _ := other.recordAt(open.Offset)
	return ok && rival.Timestamp > rec.Timestamp
}

func (p *partition) cameWhileClosed(offset int64) bool {
	return p.unreadAtOpen.From <= offset && offset < p.unreadAtOpen.To
}

// noteUnreadAtOpen follows the joining of the queue's first member.
func (p *partition) noteUnreadAtOpen() {
	if p.isUsable() {
		p.unreadAtOpen = meta.Range{From: p.table.Next(), To: p.bounds.End}
	}
}

// readAhead says how far a partition has been read for the jobs that wait for their replacements.
type readAhead struct {
	asOf int64 // all records that were deliverable at this time of the wall clock are classified
	// The reading that is under way goes up to end, which the log had reached at the time began.
	end, began int64
}

// readsAheadFor classifies some records that may replace a job before it starts, and reports whether it had to. Without
// that, a queue with a backlog would run jobs that had been debounced in time.
func (p *partition) readsAheadFor(job *jobtable.Job) bool {
	if !job.Is(jobtable.Replaces) || job.Is(jobtable.Started) || job.NotBefore == 0 {
		return false
	}
	r := &p.readAhead
	now := p.queue.now.wall
	if max(r.asOf, r.began) > now { // the clock has been set back
		*r = readAhead{}
	}
	for job.NotBefore > r.asOf && p.mayClassifyAhead() {
		if r.end == 0 {
			r.end = p.limit
			r.began = now
		}
		before := p.changes
		p.classify(&goal{end: min(r.end, p.limit)})
		if p.changes != before {
			return true
		}
		if p.failed() != nil {
			return false // the job must not wait for records that cannot be read
		}
		*r = readAhead{asOf: r.began}
		if r.asOf == now {
			break
		}
	}
	return false
}

// replaceSearch says what is known of the replacements among a partition's unread records. Looking at their headers
// costs a small part of classifying them.
type replaceSearch struct {
	next int64 // the records below it have been looked at, or were classified
	end  int64 // none of those from this offset on replaces a job
}

// finishIfReplacing is finish, unless no record that is left can replace a job.
func (c *catchUp) finishIfReplacing(ctx context.Context) {
	p := c.partition
	q := p.queue
	for !c.isDone {
		if err := q.lockWithin(ctx); err != nil {
			c.err = err
			return
		}
		isKnown, mayReplace := p.searchReplacements(c.goal.end)
		q.unlock()
		if mayReplace {
			_ = c.finish(ctx) // the caller asks for the result
		}
		if isKnown {
			return
		}
	}
}

// searchReplacements looks at the unread records below end, as far as the budget lasts. What it cannot read may replace.
func (p *partition) searchReplacements(end int64) (isKnown, mayReplace bool) {
	unread, err := p.firstUnclassified()
	if err != nil || p.deleted {
		return true, true
	}
	s := &p.replacements
	for s.next = max(s.next, unread); s.next < end && s.end <= unread && p.queue.hasBudget(); {
		b, next, err := p.batchAt(s.next)
		if err != nil {
			return true, true
		}
		if b != nil && hasReplacement(b.Batch) {
			s.end = next
		}
		s.next = next
	}
	return s.next >= end || s.end > unread, s.end > unread
}

func hasReplacement(b batch.Batch) bool {
	if !bytes.Contains(b, []byte(kafka.HeaderReplace)) {
		return false
	}
	var r batch.Record
	for it := b.Iter(); it.Next(&r); {
		if _, ok := r.Header(kafka.HeaderReplace); ok {
			return true
		}
	}
	return false
}
