package ledger

import "time"

const (
	// IdleAfter is how long a queue keeps its caches after it has last read or changed a job.
	IdleAfter = 250 * time.Millisecond
	// IdleYoungKeys is what an idle topic may keep young. Less is not worth a commit.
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

// StopIdleTimer follows the stop of the queue.
func (q *Queue) StopIdleTimer() { q.Clock.Cancel(&q.idleTimer) }

// HasIdleTimer is for tests.
func (q *Queue) HasIdleTimer() bool { return q.idleTimerIsSet }

// dropCachesIfIdle runs on the idle timer.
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
		if t.Jobs.YoungKeys() > IdleYoungKeys && !q.IsReadOnly && t.Jobs.RequestCheckpoint() {
			q.MarkUnsaved(t)
			q.CommitWithin(0)
			q.uses++ // the checkpoint fills the heads again
		}
	}
}
