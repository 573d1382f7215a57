package ledger

import "time"

const (
	// IdleAfter is how long a queue keeps its caches after it has last read or changed a job.
	IdleAfter = 250 * time.Millisecond
	// IdleYoungKeys is how many young keys an idle topic may keep in memory. So few are not worth the commit of a checkpoint.
	IdleYoungKeys = 256
)

// armIdleTimer has the caches dropped once the queue is idle.
func (q *Queue) armIdleTimer() {
	if !q.idleTimerIsSet && q.uses != q.usesAtIdleTimer && q.Stopped == nil {
		q.idleTimerIsSet = true
		q.usesAtIdleTimer = q.uses
		q.Clock.Schedule(&q.idleTimer, IdleAfter)
	}
}

// StopIdleTimer cancels the timer that drops the caches. Call it when the queue has stopped.
func (q *Queue) StopIdleTimer() { q.Clock.Cancel(&q.idleTimer) }

// HasIdleTimer reports whether the idle timer is set. It is for tests.
func (q *Queue) HasIdleTimer() bool { return q.idleTimerIsSet }

// dropCachesIfIdle drops the queue's caches if the queue has not been used since the idle timer was set. It runs on that timer.
func (q *Queue) dropCachesIfIdle() {
	q.Mu.Lock()
	defer q.Unlock()
	q.idleTimerIsSet = false
	if q.uses != q.usesAtIdleTimer || q.Stopped != nil {
		return
	}

	q.Records.DropBuffers()
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			if p.Table != nil {
				p.Records.Drop()
				p.Table.DropCaches()
			}
		}
		if t.Jobs == nil {
			continue
		}
		t.Jobs.DropCaches()
		isWorthIt := t.Jobs.YoungKeys() > IdleYoungKeys || t.Jobs.HasOldNotes()
		if isWorthIt && !q.IsReadOnly && t.Jobs.RequestCheckpoint() {
			q.MarkUnsaved(t)
			q.CommitWithin(0)
			q.uses++ // the checkpoint fills the heads again
		}
	}
}
