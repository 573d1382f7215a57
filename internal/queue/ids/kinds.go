package ids

import (
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Two kinds with one id stand for different work, so neither may drop the other. The tables do not know kinds: they are read from the
// records when two jobs meet. A job whose kind cannot be read counts as being of the same kind.

// Claim is a job that has an id, or an unread record that is about to get it.
type Claim struct {
	ledger.Key
	id       string
	owner    jobtable.Owner
	isUnread bool
}

func (o *idOwner) claim(id string) Claim {
	return Claim{Key: o.partition.Key(o.Offset), id: id, owner: o.Owner}
}

// Refusal returns the reason why a job of these kinds cannot have the id, if the claim is that of another kind. Otherwise it returns "".
func (c *Claim) Refusal(own identity.Kinds) string {
	if c.Partition == nil || len(own) == 0 {
		return ""
	}
	if other := c.kinds(); own.Differs(other) {
		return rules.ReasonOtherKind(c.id, own[0], other[0])
	}
	return ""
}

func (c *Claim) kinds() identity.Kinds {
	if c.isUnread {
		if rec, ok := unreadRecord(c.Partition, c.Offset); ok {
			return KindsOf(&rec)
		}
		return nil
	}
	kinds := KindsAt(c.Key)
	if kinds == nil && c.owner.List == jobtable.AcceptedIDs {
		kinds, _ = c.Partition.Topic.Jobs.AcceptedKinds(c.id, c.owner.Time)
	}
	return kinds
}

// KindsOf returns the kinds of a record.
func KindsOf(rec *records.Record) identity.Kinds { return identity.KindsOf(rec.AppendHeaders(nil)) }

// KindsAt returns the kinds of a job that the queue has read, or nil. It opens no log.
func KindsAt(job ledger.Key) identity.Kinds {
	if !job.Partition.IsAttached || !job.Partition.Look() {
		return nil
	}
	rec, ok := job.Partition.KnownRecordAt(job.Offset)
	if !ok {
		return nil
	}
	return KindsOf(&rec)
}

// keepKinds stores the kinds of a job that has just been accepted, if its id is remembered for longer than the history keeps its record.
func keepKinds(p *ledger.Partition, job *jobtable.Job, accepted int64) {
	if s := &p.Queue.Settings; s.DedupWindow <= s.KeepFinished {
		return
	}
	if kinds := KindsAt(p.Key(job.Offset)); kinds != nil {
		p.Topic.Jobs.SetAcceptedKinds(job.ID, accepted, kinds)
	}
}

// RefusalOfReplacement returns the reason why the record at a place cannot replace the jobs of an id, or "". With isLast, the record is
// known to have come after all that have been announced.
func (r *Registry) RefusalOfReplacement(record ledger.Key, id string, own identity.Kinds, isLast bool) (string, error) {
	if len(own) == 0 {
		return "", nil
	}
	var claims []Claim
	for owner, err := range r.ownersOf(id) {
		isTaken := owner.List == jobtable.AcceptedIDs && r.queue.IsInWindow(owner.Time, r.queue.Now.Wall)
		if err == nil && owner.IsOpen() {
			isTaken, err = HasOpenJob(owner.partition, id, owner.Offset)
		}
		if err != nil {
			return "", err
		}
		if isTaken {
			claims = append(claims, owner.claim(id))
		}
	}
	for store, s := range r.lines.Of(id) {
		if isLast || s.IsNextRound {
			claims = append(claims, Claim{Key: store.(successorStore).p.Key(s.Offset), id: id, isUnread: true})
		}
	}
	for _, claim := range claims {
		if claim.Key == record {
			continue
		}
		if reason := claim.Refusal(own); reason != "" {
			return reason, nil
		}
	}
	return "", nil
}
