package keys

import (
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A held job that is overdue (see rules.Debounce) gets a slot before the jobs of its key that became due later.

func overdueEntry(job *jobtable.Job) jobtable.OverdueEntry {
	return jobtable.OverdueEntry{Key: job.Key, NotBefore: job.NotBefore, Offset: job.Offset}
}

func isHeldAndOverdue(job *jobtable.Job) bool {
	return job.State == jobtable.Held && job.Is(jobtable.Overdue)
}

// TrackOverdue keeps the table's list of overdue held jobs in step with a change.
func TrackOverdue(p *ledger.Partition, old, job *jobtable.Job) {
	if isHeldAndOverdue(old) {
		p.Table.RemoveOverdue(overdueEntry(old))
	}
	if isHeldAndOverdue(job) {
		p.Table.AddOverdue(overdueEntry(job))
	}
}

// nextInLine returns the held job that gets the next slot of a key. That is normally the job with the lowest offset. An overdue job goes
// first if its limit ran out before that job became due.
func nextInLine(p *ledger.Partition, key int64) (jobtable.Job, error) {
	first, _, err := p.Table.FirstHeld(key)
	if err != nil {
		return first, err
	}
	overdue, ok, err := firstOverdue(p, key)
	if !ok {
		return first, err
	}

	due := first.Since
	if first.Is(jobtable.Undated) {
		rec, _, _, _ := p.RecordAt(first.Offset) // without the record, the job goes first
		due = max(due, rec.Timestamp)
	}
	if overdue.NotBefore < due {
		return overdue, nil
	}
	return first, nil
}

// firstOverdue returns the held job of a key that has been overdue longest. It drops stored entries that no longer match
// their job.
func firstOverdue(p *ledger.Partition, key int64) (_ jobtable.Job, ok bool, _ error) {
	for {
		entry, ok, err := p.Table.FirstOverdue(key)
		if !ok {
			return jobtable.Job{}, false, err
		}
		job, err := p.Table.GetSingle(entry.Offset)
		if err != nil || (isHeldAndOverdue(&job) && overdueEntry(&job) == entry) {
			return job, err == nil, err
		}
		p.Table.RemoveOverdue(entry)
	}
}
