package ids

import (
	"bytes"
	"iter"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A record with kafka.HeaderReplace takes its id from the job that has the id. The queue decides this when it classifies the record. So
// replacing works for any producer, and one commit stores the end of the old job together with the new job.

// Take frees the id for a job that replaces others, and gives the job what it inherits from them. It completes e, the event that
// classifies the job, if the id stays with a later record or with another kind. Errors: also ErrUnfinished.
func (r *Registry) Take(p *ledger.Partition, job *jobtable.Job, rec *records.Record, e *rules.Event) (err error) {
	r.LoadSuccessors()
	if err := r.LoadSuccessorsOf(p); err != nil {
		return err
	}
	expected := r.of(p).successors.At(job.Offset, job.ID)
	// A next round only continues its own job. Any other replacement also supersedes the unread next rounds and the dead jobs of its id.
	switch {
	case expected.IsSuperseded: // a later record has taken this one's place before the queue has read it
		e.IsSuperseded = true
		return nil
	case expected.IsNextRound:
		err = markIfLinked(p, job)
	default:
		kinds := KindsOf(rec)
		if e.Reason, err = r.RefusalOfReplacement(p.Key(job.Offset), job.ID, kinds, false); e.Reason != "" || err != nil {
			return err
		}
		r.lines.SupersedeNextRounds(job.ID)
		err = r.supersedeDead(p, job, kinds)
	}
	if err != nil {
		return err
	}

	// Each topic of the queue can have an owner of the id. Once one of them has kept the id, the others are left alone.
	for owner, err := range r.ownersOf(job.ID) {
		if err == nil && !e.IsSuperseded {
			e.IsSuperseded, err = r.takeFrom(p, owner, job, rec, expected.IsNextRound)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// markIfLinked sets the flag IsChild on the next round of a child, so that the round reports its end as the child does.
func markIfLinked(p *ledger.Partition, round *jobtable.Job) error {
	_, hasParent, err := p.Table.Link(round.Offset)
	if hasParent {
		round.Set(jobtable.IsChild)
	}
	return err
}

// takeFrom takes the id from its owner in one topic. See Take.
func (r *Registry) takeFrom(
	p *ledger.Partition, owner idOwner, job *jobtable.Job, rec *records.Record, isNextRound bool,
) (isSuperseded bool, err error) {
	other := owner.partition
	isOpen := false
	// A record does not replace itself, even if the table names it as the owner.
	if owner.IsOpen() && (other != p || owner.Offset != rec.Offset) {
		if isOpen, err = HasOpenJob(other, job.ID, owner.Offset); err != nil {
			return false, err
		}
	}
	if !isOpen {
		// There is no job to end, so the id only has to be freed.
		return false, forget(other, job.ID, owner.Owner)
	}

	old, err := other.Table.GetSingle(owner.Offset)
	if err != nil {
		return false, err
	}
	isLater := r.isReplacedBy(p, other, &old, rec)
	if sabotage.On(sabotage.ReplaceDropped) {
		isLater = isLater || old.State == jobtable.InWork
	}
	if isLater {
		// The open job is a later replacement, so it keeps the id, and the record loses.
		return true, nil
	}

	e := rules.Event{Kind: rules.Replaced, IsNextRound: isNextRound}
	// The changes are made in a copy, so that job stays as it is if the old job cannot be ended.
	replacement := *job
	if !isNextRound {
		limit, _, _ := rules.ReplaceLimitOf(&rec.Record) // rules.JobOf has checked it
		e.IsOverdue = rules.Debounce(&replacement, &old, limit, rec.Timestamp, p.Queue.Now.Wall)
	}
	if other != p || replacement.ReadyBatch >= rules.FirstLine {
		replacement.ReadyBatch = 0 // each partition has a line of its own, and the replacement may have another kind
	}
	if _, err := other.Apply(old, old, e); err != nil {
		return false, err
	}
	*job = replacement
	return false, nil
}

// isReplacedBy reports whether open, a job in the partition other, is a later replacement than the record rec of p.
func (r *Registry) isReplacedBy(p, other *ledger.Partition, open *jobtable.Job, rec *records.Record) bool {
	// An ordinary job never wins against a replacement.
	if !open.Is(jobtable.Replaces) {
		return false
	}
	if other == p {
		return open.Offset > rec.Offset
	}

	// An open queue reads records as they arrive. For records that arrived while it was closed, only the timestamps show the order.
	if !r.cameWhileClosed(p, rec.Offset) || !r.cameWhileClosed(other, open.Offset) {
		return false
	}
	rival, ok, _, _ := other.RecordAt(open.Offset)
	return ok && rival.Timestamp > rec.Timestamp
}

func (r *Registry) cameWhileClosed(p *ledger.Partition, offset int64) bool {
	unread := r.of(p).unreadAtOpen
	return unread.From <= offset && offset < unread.To
}

// NoteUnreadAtOpen remembers that the unread records of a partition arrived while the queue was closed. Call it when the queue's first
// member has joined.
func (r *Registry) NoteUnreadAtOpen(p *ledger.Partition) {
	if p.IsDeleted || !p.IsUsable() {
		return
	}
	unread := &r.of(p).unreadAtOpen
	// A lookup may have read a part of the backlog. That part stays in the range until the rest has been read too.
	if p.Table.Next() >= unread.To {
		unread.From = p.Table.Next()
	}
	unread.To = p.Bounds.End
}

// NoteLookup calls NoteUnreadAtOpen if the queue is closed. Call it before a lookup reads records, so that the lookup has the same
// results as opening the queue would have.
func (r *Registry) NoteLookup(p *ledger.Partition) {
	if !r.queue.IsOpen {
		r.NoteUnreadAtOpen(p)
	}
}

// replaceSearch says what is known of the replacements among a partition's unread records. Looking at their headers
// costs a small part of classifying them.
type replaceSearch struct {
	next int64 // the records below it have been looked at, or were classified
	end  int64 // none of those from this offset on replaces a job
}

// SearchReplacements reports whether an unread record below end may replace a job. isKnown is false if the budget ran out before the
// answer was found. A record that cannot be read counts as a possible replacement.
func (r *Registry) SearchReplacements(p *ledger.Partition, end int64) (isKnown, mayReplace bool) {
	unread, err := p.FirstUnclassified()
	if err != nil || p.IsDeleted {
		return true, true
	}
	s := &r.of(p).replacements
	// The search stops at the first batch with a replacement. That answer holds while s.end > unread, which is until the queue has read
	// the batch.
	for s.next = max(s.next, unread); s.next < end && s.end <= unread && p.Queue.HasBudget(); {
		b, next, err := p.BatchAt(s.next)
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
	for range Replacements(b) {
		return true
	}
	return false
}

// Replacements yields the offset and the id of each record of a batch that has kafka.HeaderReplace. The id is a part of the batch.
func Replacements(b batch.Batch) iter.Seq2[int64, []byte] {
	return func(yield func(int64, []byte) bool) {
		// Most batches have no replacement, and a search of their bytes costs less than decoding their records.
		if !bytes.Contains(b, []byte(kafka.HeaderReplace)) {
			return
		}
		var r batch.Record
		for it := b.Iter(); it.Next(&r); {
			if _, replaces := r.Header(kafka.HeaderReplace); !replaces {
				continue
			}
			if id, _ := r.Header(kafka.HeaderJobID); !yield(r.Offset, id) {
				return
			}
		}
	}
}
