package rules

import "github.com/runnelmq/runnel/internal/storage/jobtable"

// A steady stream of replacements would keep a job from ever running, or from ever finishing. The limit in their header prevents that:
// once the limit has run out, the job is overdue. A replacement then inherits the overdue job's place in the line, or lets its running
// attempt finish.

// Debounce gives job what it inherits from old, the job that it replaces, and reports whether old is overdue. Times are in ms.
func Debounce(job, old *jobtable.Job, limit, timestamp, now int64) (isOverdue bool) {
	isInWork := old.State == jobtable.InWork
	if old.Is(jobtable.Started) && !isInWork {
		return false
	}
	firstDue := old.Since
	if old.Is(jobtable.Replaces) && old.Time != 0 {
		firstDue = old.Time
	}
	latest := max(min(firstDue, MaxDueMillis)+limit, 0)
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
