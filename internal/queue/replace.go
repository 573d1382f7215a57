package queue

import (
	"bytes"
	"context"
	"fmt"
	"strconv"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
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

// takeID frees the id for a job that replaces others, and caps the job's due time. isSuperseded says that the id stays
// with a later record, which the queue has read first.
func (p *partition) takeID(job *jobtable.Job, rec *Record) (isSuperseded bool, err error) {
	for owner, err := range p.queue.ownersOf(job.ID) {
		if err != nil {
			return false, err
		}
		other := owner.partition
		isOpen := false
		if owner.IsOpen() && (other != p || owner.Offset != rec.Offset) {
			isOpen, err = other.hasOpenJob(job.ID, owner.Offset)
			if err != nil {
				return false, err
			}
		}
		if !isOpen {
			if err := other.forget(job.ID, owner.Owner); err != nil {
				return false, err
			}
			continue
		}

		old, err := other.table.GetSingle(owner.Offset)
		if err != nil {
			return false, err
		}
		isLater := other == p && old.Offset > job.Offset && old.Is(jobtable.Replaces)
		if sabotage.On(sabotage.ReplaceDropped) {
			isLater = isLater || old.State == jobtable.InWork
		}
		if isLater {
			return true, nil
		}
		if _, err := other.apply(old, old, event{kind: replaced}); err != nil {
			return false, err
		}
		limit, _, _ := replaceLimitOf(rec) // jobOf has checked it
		capDueTime(job, &old, limit, rec.Timestamp)
	}
	return false, nil
}

// capDueTime has a job that replaces old be due at most limit after the first job that was replaced without having run.
func capDueTime(job, old *jobtable.Job, limit, timestamp int64) {
	if old.Is(jobtable.Started) {
		return
	}
	job.Time = old.Since
	if old.Is(jobtable.Replaces) && old.Time != 0 {
		job.Time = old.Time
	}
	if limit > 0 {
		job.NotBefore = min(job.NotBefore, max(min(job.Time, maxDueMillis)+limit, 0))
		job.Since = max(timestamp, job.NotBefore)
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
