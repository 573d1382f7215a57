package queue

import "github.com/runnelmq/runnel/internal/jobtable"

// A steady stream of replacements would keep a job from ever running, or from ever finishing. So the limit in their header ends
// that: once it has run out, the job is overdue. A replacement then inherits its place in the line, or lets its attempt finish.

// debounce gives a job what it inherits from the one that it replaces, and reports whether that one is overdue. Times are in ms.
func debounce(job, old *jobtable.Job, limit, timestamp, now int64) (isOverdue bool) {
	isInWork := old.State == jobtable.InWork
	if old.Is(jobtable.Started) && !isInWork {
		return false
	}
	firstDue := old.Since
	if old.Is(jobtable.Replaces) && old.Time != 0 {
		firstDue = old.Time
	}
	latest := max(min(firstDue, maxDueMillis)+limit, 0)
	isOverdue = limit > 0 && latest <= now

	if isInWork && isOverdue {
		return true // the job begins a new burst
	}
	job.Time = firstDue
	if isInWork || limit == 0 {
		return false
	}

	job.NotBefore = min(job.NotBefore, latest)
	job.Since = max(timestamp, job.NotBefore)
	if isOverdue {
		job.NotBefore = latest
		job.ReadyBatch = old.ReadyBatch
		job.Set(jobtable.Overdue | jobtable.Waited)
	}
	return isOverdue
}

func overdueEntry(job *jobtable.Job) jobtable.OverdueEntry {
	return jobtable.OverdueEntry{Key: job.Key, NotBefore: job.NotBefore, Offset: job.Offset}
}

func isHeldAndOverdue(job *jobtable.Job) bool {
	return job.State == jobtable.Held && job.Is(jobtable.Overdue)
}

// trackOverdue keeps the table's list of overdue held jobs in step with a change.
func (p *partition) trackOverdue(old, job *jobtable.Job) {
	if isHeldAndOverdue(old) {
		p.table.RemoveOverdue(overdueEntry(old))
	}
	if isHeldAndOverdue(job) {
		p.table.AddOverdue(overdueEntry(job))
	}
}

// nextInLine returns the held job that gets the next slot of a key. That is the first by offset, unless it has become due after
// the limit of an overdue one had run out.
func (p *partition) nextInLine(key int64) (jobtable.Job, error) {
	first, _, err := p.table.FirstHeld(key)
	if err != nil {
		return first, err
	}
	overdue, ok, err := p.firstOverdue(key)
	if !ok {
		return first, err
	}

	due := first.Since
	if first.Is(jobtable.Undated) {
		rec, _, _, _ := p.recordAt(first.Offset) // without the record, the job goes first
		due = max(due, rec.Timestamp)
	}
	if overdue.NotBefore < due {
		return overdue, nil
	}
	return first, nil
}

// firstOverdue returns the held job of a key that has been overdue longest. It drops the entries that an earlier release has left.
func (p *partition) firstOverdue(key int64) (_ jobtable.Job, ok bool, _ error) {
	for {
		entry, ok, err := p.table.FirstOverdue(key)
		if !ok {
			return jobtable.Job{}, false, err
		}
		job, err := p.table.GetSingle(entry.Offset)
		if err != nil || isHeldAndOverdue(&job) && overdueEntry(&job) == entry {
			return job, err == nil, err
		}
		p.table.RemoveOverdue(entry)
	}
}

// trackOverdue keeps Queue.overdue in step with the lease and its job.
func (l *Lease) trackOverdue() {
	switch q := l.Queue(); {
	case l.job.MayStillSucceed() && !l.ended:
		q.overdue[l.id] = l
	case q.overdue[l.id] == l:
		delete(q.overdue, l.id)
	}
}
