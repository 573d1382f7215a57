package ids

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Once another job of its id has succeeded, a dead job would do the work a second time, and its undos could reverse that work. The history
// forgets successes after a while, so the dead job keeps a note of them; see jobtable.Table.SetHasLaterSuccess.

// NoteOutcome maintains the notes of later successes when a job has ended: a death adds the job's note, and a success sets the notes of
// the id's dead jobs. It opens no log. A queue without dead jobs reads nothing for a success.
func NoteOutcome(p *ledger.Partition, job *jobtable.Job, outcome jobtable.Outcome) {
	switch {
	case job.ID == "":
	case outcome == jobtable.Died && job.Is(jobtable.HasNotes):
		if _, hasDiedBefore, err := p.Table.HasLaterSuccess(job.Offset); !hasDiedBefore && err == nil {
			p.Table.SetHasLaterSuccess(job.Offset, false)
		}
	case outcome == jobtable.Succeeded && HasDead(p.Queue):
		dead, _ := DeadJobsOf(p.Queue, job.ID) // the success cannot fail any more
		for _, at := range dead {
			noteLaterSuccess(at, job.ID)
		}
	}
}

// noteLaterSuccess sets the note of a dead job. A job without the flag HasNotes gets none, since nothing would remove it.
func noteLaterSuccess(dead ledger.Key, id string) {
	t := dead.Partition.Table
	if isNoted, _, _ := t.HasLaterSuccess(dead.Offset); isNoted {
		return
	}
	if job, _ := t.GetSingle(dead.Offset); job.State.IsDead() && job.ID == id && job.Is(jobtable.HasNotes) {
		t.SetHasLaterSuccess(dead.Offset, true)
		dead.Partition.MarkUnsaved()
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
	if !job.State.IsDead() || job.ID == "" || job.Is(jobtable.Superseded) {
		return false, nil
	}
	if hasLaterSuccess, isKnown, err := p.Table.HasLaterSuccess(job.Offset); isKnown || err != nil {
		return hasLaterSuccess, err
	}
	// A stored dead job may lack the note, as does one that has died without an attempt or on a full disk.
	former := FormerHolder{Key: p.Key(job.Offset), ID: job.ID, Time: job.Time}
	return former.hasLaterSuccess()
}
