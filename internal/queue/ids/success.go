package ids

import (
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Once another job of its id has succeeded, a dead job would do the work a second time, and its undos could reverse that work. The history
// forgets successes after a while, so the dead job keeps a note of them; see jobtable.Table.SetHasLaterSuccess.

// NoteOutcome maintains the notes of later successes when a job has ended at a time: a death adds the job's note, and a success sets the
// notes of the id's dead jobs. It opens no log, and ignores errors. A queue without dead jobs reads nothing for a success.
func NoteOutcome(p *ledger.Partition, job *jobtable.Job, outcome jobtable.Outcome, ended int64) {
	switch {
	case job.ID == "":
	case outcome == jobtable.Died && job.Is(jobtable.HasNotes):
		if totals, hasTotals, err := p.Table.FindNoteTotals(job.Offset); !hasTotals && err == nil { // it has died without an attempt
			p.Table.SetNoteTotals(job.Offset, totals)
		}
		if _, hasDiedBefore, err := p.Table.HasLaterSuccess(job.Offset); !hasDiedBefore && err == nil {
			p.Table.SetHasLaterSuccess(job.Offset, false)
		}
	case outcome == jobtable.Succeeded && HasDead(p.Queue):
		noteSuccess(p.Key(job.Offset), job.ID, ended)
	}
}

// maxNotedVersions is how many dead jobs in a partition one success looks at. The facts of the id stand in for the notes of the others.
const maxNotedVersions = 16

// noteSuccess sets the notes of the dead jobs with the id and the kind of a job, down to the first in each partition that has its note.
func noteSuccess(job ledger.Key, id string, ended int64) {
	kinds := sync.OnceValue(func() identity.Kinds { return KindsAt(job) })
	seen := map[*ledger.Partition]int{}
	for w := newWalk(job.Partition.Queue, id); ; {
		v, ok, _ := w.next()
		if !ok {
			return
		}
		p := v.partition
		seen[p]++
		switch isNoted, _, _ := p.Table.HasLaterSuccess(v.job.Offset); {
		case seen[p] > maxNotedVersions:
			if facts, err := p.Topic.Jobs.DeadFacts(id); err == nil {
				facts.SucceededAt = ended
				p.Topic.Jobs.SetDeadFacts(id, facts)
				p.MarkUnsaved()
			}
			w.skipPartition()
		case !v.job.Is(jobtable.HasNotes): // nothing would remove its note
		case kinds().Differs(KindsAt(v.key())):
		case isNoted:
			w.skipPartition()
		default:
			p.Table.SetHasLaterSuccess(v.job.Offset, true)
			p.MarkUnsaved()
		}
	}
}

// HasDead reports whether a queue has any dead job.
func HasDead(q *ledger.Queue) bool {
	q.LoadAllTables()
	for _, t := range q.Topics {
		if slices.ContainsFunc(t.Partitions, (*ledger.Partition).HasDead) {
			return true
		}
	}
	return false
}

// HasLaterSuccess reports whether a job is dead, has not been replaced, and another job of its id has succeeded since it died.
func HasLaterSuccess(p *ledger.Partition, job *jobtable.Job) (bool, error) {
	if !job.State.IsDead() || job.ID == "" || job.Is(jobtable.Superseded) || rules.IsOfOtherKind(job) {
		return false, nil
	}
	former := FormerHolder{Key: p.Key(job.Offset), ID: job.ID, Time: job.Time}
	switch isNoted, isKnown, err := p.Table.HasLaterSuccess(job.Offset); {
	case isNoted || err != nil:
		return isNoted, err
	case isKnown:
		return former.hasLaterSuccessByFacts()
	}
	// A stored dead job may lack the note, as does one that has died without an attempt or on a full disk.
	return former.hasLaterSuccess()
}
