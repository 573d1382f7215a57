package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
)

// dispatch runs rounds until the queue has neither members nor notifications.
func (q *Queue) dispatch() {
	for {
		<-q.inbox.signal
		var hasMembers bool
		q.ledger.Store.WhilePreparing(func() { hasMembers = q.round() })
		if !hasMembers && q.inbox.retireDispatcher() {
			return
		}
	}
}

// round classifies new records, does the maintenance, and gives jobs to the waiting requests. It stores their attempts and
// all other changes with one sync, and then hands them out. It reports whether the queue has members.
func (q *Queue) round() (hasMembers bool) {
	q.ledger.Mu.Lock() // Lock would apply the workers' accepts, which have to follow the classifying
	if q.ledger.Stopped != nil {
		q.ledger.Mu.Unlock()
		return false
	}
	q.ledger.Begin()
	q.takeInbox()
	hasAttempts := q.prepare()
	if sabotage.On(sabotage.AttemptLate) {
		hasAttempts = false
	}

	began := time.Now()
	var err error
	if hasAttempts || q.ledger.IsCommitDue(began) {
		err = q.commit()
	}
	if hasAttempts && err == nil {
		err = q.confirmAttempts()
	}
	served := q.members.Settle(err)
	if q.ledger.HasUnsaved() {
		q.ledger.CommitWithin(lazyCommitDelay)
	}

	now := time.Now()
	delivered := q.totals.Counts.Delivered
	served.HandOut(now)
	q.notePace(delivered, now)
	hasMembers = q.ledger.IsOpen
	q.ledger.Unlock()
	served.Deliver(now.Sub(began))
	return hasMembers
}

// prepare is the steps of a round before its commit. It reports whether it has put jobs into work.
func (q *Queue) prepare() (hasAttempts bool) {
	q.members.BeginRound()
	hasMore := q.classifyAndAccept()
	if q.members.HasRequests() && !q.ledger.Settings.Paused {
		q.releases = releaseLimit{turn: q.ledger.Turn, left: fewReleases}
	}
	q.ledger.RenewBudget()
	q.maintainAll()

	q.ledger.RenewBudget()
	q.isUndecided = false
	if cause := q.ledger.CheckFence(); cause != nil {
		q.leases.Interrupt(cause)
	} else {
		hasAttempts = q.assign()
	}
	q.noteBusy()
	if !q.isUndecided {
		q.members.EndExpiredRequests()
	}

	q.throttle.Grant(q.ledger.Limits.Credit, len(q.classifying) == 0 || !q.ledger.IsOpen)
	if hasMore || len(q.maintaining) > 0 {
		q.wake()
	}
	q.assertInvariants()
	return hasAttempts
}

// classifyAndAccept is the first step of a round. It reports whether records are left for the next one.
func (q *Queue) classifyAndAccept() (hasMore bool) {
	// Classifying comes first. An id that is freed while records are unread has to be kept for them.
	if q.ledger.IsOpen {
		hasMore = q.classifyAll(q.leases.AcceptsFreeIDs())
	}
	q.leases.ApplyAccepts()
	if q.ids.NeedsWatching() {
		q.ids.NoteArrivals()
	}
	q.updateWatch()
	return hasMore
}

// confirmAttempts asks the fence, if there is one, whether the attempts that have just been committed may start. It releases the lock
// meanwhile.
func (q *Queue) confirmAttempts() error {
	fence := q.ledger.Fence
	if fence == nil {
		return nil
	}
	q.ledger.Unlock()
	defer q.ledger.Mu.Lock()
	return fence.ConfirmAttempts()
}
