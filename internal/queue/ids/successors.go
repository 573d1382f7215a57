package ids

import (
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// This file joins package succession to the tables and the logs.

// IsAnnounced reports whether an unread record has replaced the job with an id, which must then not start.
func (r *Registry) IsAnnounced(id string) bool {
	r.LoadSuccessors()
	return r.lines.IsAnnounced(id)
}

// unreadHolder returns a successor that already has an id, although the queue has not read it. It ignores the successors in the
// partition p, since there the log determines the order.
func (r *Registry) unreadHolder(p *ledger.Partition, id string) Claim {
	r.LoadSuccessors()
	for store, s := range r.lines.Of(id) {
		if other := store.(successorStore).p; other != p && willReplace(other, &s) {
			return Claim{Key: other.Key(s.Offset), id: id, isUnread: true}
		}
	}
	return Claim{}
}

// willReplace reports whether the record of a successor is certain to replace the jobs of its id. It returns false for the record of a
// message's start, and for a record whose transaction is open or aborted. The record must also be durable, since a power cut could
// take it. A next round need not be durable yet, because it is as durable as the end of the previous round.
func willReplace(p *ledger.Partition, s *jobtable.Successor) bool {
	if p.IsDeleted || !p.Look() || (!s.IsNextRound && s.Offset >= p.Bounds.Durable) {
		return false
	}
	openTxns := p.Log.OpenTxns() // before the read, which leaves out a transaction that has been aborted by then
	rec, ok := unreadRecord(p, s.Offset)
	if !ok || (rec.Batch.Transactional() && ledger.HasOpenTxn(openTxns, rec.Batch.ProducerID(), s.Offset)) {
		return false
	}
	job, err := p.Queue.JobOf(&rec)
	return err == nil && job.ID == s.ID && job.Is(jobtable.Replaces)
}

// unreadRecord returns the record at an offset without keeping its batch in the cache, since its transaction may yet be aborted.
func unreadRecord(p *ledger.Partition, offset int64) (_ records.Record, ok bool) {
	if p.IsDeleted || !p.Look() || offset < p.Bounds.Start || offset >= p.Bounds.End {
		return records.Record{}, false
	}
	b, _, _ := p.BatchAt(offset)
	if b == nil {
		return records.Record{}, false
	}
	rec := records.Record{TopicPartition: p.TP, Batch: b.Batch}
	ok = b.Find(offset, &rec.Record) && rec.Offset == offset
	return rec, ok
}

// LoadSuccessors loads the successors of all partitions, including the next rounds that only a voucher records. A partition that cannot
// be read does not hold up the others, and is tried again at the next call.
func (r *Registry) LoadSuccessors() {
	if r.hasAllSuccessors {
		return
	}
	r.hasAllSuccessors = true
	for _, t := range r.queue.Topics {
		for _, p := range r.queue.UsedPartitions(t) {
			err := r.LoadSuccessorsOf(p)
			if err == nil && p.Table.Spans(jobtable.InWork.Index()) > 0 {
				err = p.Attach()
			}
			r.hasAllSuccessors = r.hasAllSuccessors && err == nil
		}
	}
}

// LoadSuccessorsOf loads the successors of one partition, unless they are in memory.
func (r *Registry) LoadSuccessorsOf(p *ledger.Partition) error {
	if r.of(p).successors != nil {
		return nil
	}
	if err := p.Load(); err != nil {
		return err
	}
	stored, err := p.Table.Successors()
	if err == nil && len(stored) > 0 {
		err = p.ReadBounds()
	}
	if err != nil {
		return err
	}

	r.of(p).successors = r.lines.Open(successorStore{p}, stored)
	if _, mayLag := p.Log.(ledger.CopiedLog); !mayLag && len(stored) > 0 && p.Restarts == 0 { // a power cut may have taken their records
		r.of(p).successors.Remove(p.Bounds.OpenedAt, ledger.Never)
	}
	return nil
}

func (r *Registry) unloadSuccessors(p *ledger.Partition) {
	if own := r.of(p); own.successors != nil {
		own.successors.Close()
		own.successors = nil
	}
	r.hasAllSuccessors = false
}

// successorStore implements succession.Store.
type successorStore struct{ p *ledger.Partition }

func (s successorStore) SetSuccessor(successor jobtable.Successor) {
	s.p.Table.SetSuccessor(successor)
	s.p.MarkUnsaved()
}

func (s successorStore) RemoveSuccessor(offset int64) {
	s.p.Table.RemoveSuccessor(offset)
	s.p.MarkUnsaved()
}

// DropSuccessors forgets the successors at the offsets [from, to), whose records have been read or never will be.
func (r *Registry) DropSuccessors(p *ledger.Partition, from, to int64) {
	if successors := r.of(p).successors; successors != nil {
		successors.Remove(from, to)
	}
}

// dropReadSuccessors removes the successors that classifying has passed without seeing them, because their records were aborted or have
// left the log.
func (r *Registry) dropReadSuccessors(p *ledger.Partition) error {
	successors := r.of(p).successors
	if successors == nil || successors.IsEmpty() {
		return nil
	}
	unread, err := p.FirstUnclassified()
	if err == nil {
		successors.Remove(0, unread)
	}
	return err
}

// ExpectNextRound notes that the record at an offset is the next round of a job.
func (r *Registry) ExpectNextRound(p *ledger.Partition, offset int64, of *jobtable.Job) error {
	if err := r.LoadSuccessorsOf(p); err != nil {
		return err
	}
	hasLostID := of.Is(jobtable.Replaced) || r.lines.IsAnnounced(of.ID)
	r.of(p).successors.Expect(jobtable.Successor{Offset: offset, ID: of.ID, IsNextRound: true, IsSuperseded: hasLostID})
	return nil
}

// ExpectStart notes that the record at an offset is the job that a message starts. It is stored like a next round, but the record
// replaces no job. It differs from an ordinary record only in that DedupWindow does not apply to it.
func (r *Registry) ExpectStart(p *ledger.Partition, offset int64, id string) error {
	if err := r.LoadSuccessorsOf(p); err != nil {
		return err
	}
	r.of(p).successors.Expect(jobtable.Successor{Offset: offset, ID: id, IsNextRound: true})
	return nil
}

// IsStart reports whether ExpectStart has been called for a record that replaces no job.
func (r *Registry) IsStart(p *ledger.Partition, offset int64, id string) (bool, error) {
	if err := r.LoadSuccessorsOf(p); err != nil {
		return false, err
	}
	expected := r.of(p).successors.At(offset, id)
	return expected.IsNextRound && !expected.IsSuperseded, nil
}

// Announce records that the record at an offset, which has just been produced, replaces the job with an id. It supersedes the id's
// earlier successors. If the record is unread and the id belongs to another kind, the record is superseded instead, and Announce returns
// the reason. LoadSuccessorsOf must have succeeded.
func (r *Registry) Announce(p *ledger.Partition, id string, offset int64, kinds identity.Kinds) (refusal string, _ error) {
	job, err := p.Table.Get(offset)
	if err != nil {
		return "", err
	}
	isPending := offset >= p.Table.Next() || rules.IsUnread(&job)
	if isPending {
		if refusal, err = r.RefusalOfReplacement(p.Key(offset), id, kinds, true); err != nil {
			return "", err
		}
	}
	successors := r.of(p).successors
	if isPending {
		successors.Expect(jobtable.Successor{Offset: offset, ID: id, IsSuperseded: refusal != ""})
	}
	// A record that has lost the id already is not the last, however late its announcement comes.
	switch {
	case isPending && !successors.At(offset, id).IsSuperseded:
		successors.SupersedeEarlier(id)
	case !isPending && job.IsOpen(): // reading it superseded the earlier next rounds; any that is left is its own
		successors.SupersedeAnnounced(id)
	}
	return refusal, nil
}
